"""After an edit of a sent module, a task sees the code and the set-up that its client has, or the client is told."""

from __future__ import annotations

import subprocess
import sys
import types
from collections.abc import Iterator
from pathlib import Path

import pytest
from nodes import TESTS, Nodes
from user_program import UserProgram, user_program, write_files
from waiting import TIMEOUT_SECONDS

from starling._code import variable_states

pytestmark = [pytest.mark.timeout(2 * TIMEOUT_SECONDS), pytest.mark.slow]

SETTINGS = "GAIN = 1\ndef configure(gain):\n    global GAIN\n    GAIN = gain\n"
HELPERS = """
    def edit(module, old, new):
        path = Path(module.__file__)
        path.write_text(path.read_text().replace(old, new))
    def reload(module, old, new):
        edit(module, old, new)
        importlib.reload(module)
    def call(function, *args):
        return client.submit(function, *args, pure=False).result()
    def plugin(function, *args):
        class Plugin(starling.WorkerPlugin):
            name = "plugin"
            def setup(self, worker):
                function(*args)
        client.register_plugin(Plugin())
    def run(function, *args):
        client.run(function, *args)
    client = connect()
"""


@pytest.fixture(scope="module")
def cluster(program: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    nodes = Nodes(program, tmp_path_factory.mktemp("cluster"))
    try:
        nodes.start_scheduler()
        nodes.start_worker("first")
        yield nodes
    finally:
        for name in list(nodes.processes):
            nodes.kill(name)


@pytest.fixture(scope="module")
def shared_user(cluster: Nodes, tmp_path_factory: pytest.TempPathFactory) -> Iterator[UserProgram]:
    with user_program(tmp_path_factory.mktemp("project"), cluster, {}, PYTHONDONTWRITEBYTECODE="1") as user:
        user.run(HELPERS)
        yield user


@pytest.fixture
def user(shared_user: UserProgram) -> Iterator[UserProgram]:
    """Each test has modules with names of its own, and must take the warnings that it expects."""
    shared_user.run("warned.clear()")
    yield shared_user
    assert shared_user.run("warned") == []


def import_package(user: UserProgram, name: str, **modules: str) -> None:
    """Imports a new package, and binds its modules to their short names. In their sources, `PKG` stands for it."""
    files = {f"{name}/{module}.py": text.replace("PKG", name) for module, text in {"__init__": "", **modules}.items()}
    write_files(user.folder, files)
    user.run(f"importlib.invalidate_caches(); import {name} as package")
    user.run(f"from {name} import {', '.join(module for module in modules if module != '__init__')}")


@pytest.mark.parametrize("set_up", ["plugin", "run"])
def test_set_up_state_survives_edits_of_other_modules(user: UserProgram, set_up: str) -> None:
    model = "import PKG.settings\ndef scale(x): return x * PKG.settings.GAIN + 0"
    import_package(user, f"kept_by_{set_up}", settings=SETTINGS, model=model)
    assert user.run(f"{set_up}(settings.configure, 5); call(model.scale, 10)") == 50
    for number in range(1, 4):
        user.run(f"reload(model, '+ {number - 1}', '+ {number}')")
        assert user.run("call(model.scale, 10), call(lambda: package.model.scale(0))") == [50 + number, number]


def test_a_later_set_up_reaches_all_versions(user: UserProgram) -> None:
    model = "from . import settings\ndef scale(x): return x * settings.GAIN + 0"
    import_package(user, "later", settings=SETTINGS, model=model)
    user.run("call(model.scale, 10); gate = starling.Event('later')")
    user.run("old = client.submit(model.scale, client.submit(lambda: 10 * starling.Event('later').wait()))")
    assert user.run("reload(model, '+ 0', '+ 1'); call(model.scale, 10)") == 11
    user.run("run(settings.configure, 5); gate.set()")
    assert user.run("old.result(), call(model.scale, 10)") == [50, 51]


def test_a_package_that_imports_all_its_modules_keeps_the_state_of_the_unedited(user: UserProgram) -> None:
    modules = {"__init__": "import PKG.model, PKG.settings", "settings": SETTINGS, "model": "def number(): return 1"}
    import_package(user, "whole", **modules)
    user.run("plugin(settings.configure, 5); reload(model, '1', '2')")
    assert user.run("call(lambda: (package.settings.GAIN, package.model.number()))") == [5, 2]
    assert "the plugin 'plugin' has run with an earlier version of whole.model" in user.run("warned.pop()")


def test_a_version_that_returns_registers_its_functions_again(user: UserProgram) -> None:
    model = (
        "from . import registry\nregistry.handlers['rate'] = lambda: 1\ndef rate(): return registry.handlers['rate']()"
    )
    import_package(user, "returning", registry="handlers = {}", model=model)
    assert user.run("run(lambda: registry.handlers.update(other=abs)); call(model.rate)") == 1
    assert user.run("reload(model, '1', '2'); call(model.rate)") == 2
    assert user.run("reload(model, '2', '1'); call(model.rate), call(lambda: len(registry.handlers))") == [1, 2]


@pytest.mark.parametrize(("set_up", "subject"), [("plugin", "the plugin 'plugin'"), ("run", "client.run(configure)")])
def test_state_that_an_edit_resets_is_reported_unless_it_is_set_again(
    user: UserProgram, set_up: str, subject: str
) -> None:
    settings = f"from . import helper\n{SETTINGS}def gain(): return GAIN * helper.number()"
    import_package(user, f"reset_{set_up}", helper="def number(): return 1", settings=settings)
    user.run(f"{set_up}(settings.configure, 5); reload(helper, '1', '2'); {set_up}(settings.configure, 5)")
    assert user.run("call(settings.gain), warned") == [10, []]
    assert user.run("reload(helper, '2', '3'); call(settings.gain), call(settings.gain)") == [3, 3]
    assert f"{subject} has run with an earlier version of reset_{set_up}.helper" in user.run("warned.pop()")


def test_the_plugin_of_another_client(cluster: Nodes, user: UserProgram, tmp_path: Path) -> None:
    write_files(user.folder, {"tuning.py": SETTINGS})
    user.run("importlib.invalidate_caches(); import tuning; plugin(tuning.configure, 5)")
    with user_program(tmp_path, cluster, {"tuning.py": SETTINGS}) as other:
        other.run("import tuning; client = connect(); client.submit(lambda: tuning.GAIN).result(); client.close()")
        assert "has the plugin 'plugin' with other code than this client's" in other.run("warned.pop()")


def test_each_fresh_import_is_sent(user: UserProgram) -> None:
    import_package(user, "fresh", model="def number(): return 0")
    fresh_import = "del sys.modules['fresh.model']; model = importlib.import_module('fresh.model')"
    for number in range(1, 4):
        user.run(f"call(model.number); call(model.number); edit(model, '{number - 1}', '{number}'); {fresh_import}")
        assert user.run("client.submit(model.number).result()") == number
    # This neither asks a finder nor moves the entry.
    user.run("""
        import importlib.util
        sys.modules['fresh'] = sys.modules.pop('fresh'); call(model.number); edit(model, '3', '4')
        spec = importlib.util.spec_from_file_location('fresh.model', model.__file__)
        model = sys.modules['fresh.model'] = importlib.util.module_from_spec(spec); spec.loader.exec_module(model)
    """)
    assert user.run("call(model.number)") == 4


def test_an_edit_between_the_import_and_the_client_is_not_sent(user: UserProgram) -> None:
    import_package(user, "early", model="TABLE = {'gain': abs(1)}")
    user.run("edit(model, '1', '2'); second = connect(set_as_default=False)")
    assert user.run("second.submit(lambda: model.TABLE).result()") == {"gain": 1}
    user.run("second.close()")


def test_a_constant_that_the_client_has_assigned_is_reported(user: UserProgram) -> None:
    state = "calls = 0\ndef count():\n    global calls\n    calls += 1"
    import_package(user, "assigned", model=f"RATE = 1\nLIMIT = 2\n{state}", settings=SETTINGS)
    assert user.run("model.count(); call(lambda: (model.RATE, settings.GAIN)), warned") == [[1, 1], []]
    user.run("settings.configure(3); call(lambda: settings.GAIN)")
    assert "workers get GAIN from" in user.run("warned.pop()")
    user.run("model.RATE = 7; call(lambda: model.RATE)")
    assert "workers get RATE from" in user.run("warned.pop()")
    assert user.run("model.LIMIT = 8; run(setattr, model, 'LIMIT', 8); call(lambda: model.LIMIT)") == 8


STATE = """
    import argparse, collections, dataclasses, functools, logging, pathlib, threading
    @dataclasses.dataclass
    class Config:
        rate: int = 1
        instances = 0
        def __post_init__(self): Config.instances += 1
        def set(self, rate): self.rate = rate
        @functools.cached_property
        def double(self): return 2 * self.rate
    class Memo:
        def __init__(self): self.entries = {}
        def find(self, key): return self.entries.setdefault(key, key)
    TABLE, NAMES, FOLDER, SIZE = {"a": {"b": [-1]}}, [], pathlib.Path("data"), len("four")
    CONFIG, OPTIONS, MEMO, COUNTS, CACHE = Config(), argparse.Namespace(scale=1), Memo(), collections.Counter(), {}
    LOG, LOCK, VERBOSE, _loaded = logging.getLogger("state"), threading.Lock(), False, None
    def add(name): NAMES.append(name)
    def table(out={}): out["a"] = TABLE["a"]
    def names(names=NAMES): return names
    def size(): return SIZE
    def rate(): return CONFIG.rate
    def ordinary(key):
        global _loaded
        _loaded = _loaded or [key]
        cache = CACHE
        if key not in cache:
            cache[key] = MEMO.find(key)
        with LOCK:
            COUNTS[key] += 1
        LOG.debug("%s", key)
        return cache[key] * CONFIG.double * Config().rate
"""
CHANGES = {
    "nested": ("state.TABLE['a']['b'][0] = -2", "state.table", "TABLE"),
    "default": ("state.add('a')", "state.names", "NAMES"),
    "computed": ("state.SIZE = 5", "model.size", "SIZE"),
    "path": ("state.FOLDER /= 'new'", "lambda: state.FOLDER", "FOLDER"),
    "method": ("state.CONFIG.set(2)", "functools.partial(state.rate)", "CONFIG.rate"),
    "class": ("state.Config.rate = 2", "state.Config", "Config.rate"),
    "namespace": ("state.OPTIONS.scale = 2", "lambda: getattr(state, 'OPTIONS')", "OPTIONS.scale"),
    "function": ("state.size = lambda: 5", "model.size", "size"),
    "before_import": ("state.SIZE = 5; importlib.reload(model)", "model.size", "SIZE"),
    "ordinary": ("state.ordinary(1); state.LOG.setLevel(50)", "lambda: state.ordinary(2)", ""),
    "unread": ("state.VERBOSE = True; state.add('a')", "model.size", ""),
    "equal": ("state.TABLE = {'a': {'b': [-1]}}", "state.table", ""),
    "by_value": ("NAMES = state.NAMES; NAMES.append(1)", "lambda: (NAMES, state.size())", ""),
    "by_task": ("state.SIZE = 5; exec('def task(): state.SIZE = 5; state.size()')", "task", ""),
}


@pytest.mark.parametrize("kind", CHANGES)
def test_a_changed_variable_is_reported_if_the_task_reads_it(user: UserProgram, kind: str) -> None:
    change, task, variable = CHANGES[kind]
    model = "def size():\n    from . import state\n    return state.size()"
    import_package(user, f"changed_{kind}", state=STATE, model=model)
    user.run(f"import functools; call(model.size); {change}; call({task}); call({task})")
    if variable:
        assert f"workers get {variable} from" in user.run("warned.pop()")


def test_a_change_by_an_import_is_reported_unless_workers_repeat_it(user: UserProgram) -> None:
    import_package(user, "registering", registry="RATE = 1\nNAMES = []")
    extra = "from . import registry\nregistry.NAMES.append(1)\nregistry.RATE = 2"
    write_files(user.folder, {"registering/extra.py": extra})
    user.run("importlib.invalidate_caches(); from registering import extra")
    assert user.run("call(lambda: (extra.registry.NAMES, registry.RATE)), warned") == [[[1], 2], []]
    user.run("call(lambda: registry.NAMES)")
    assert "the import of registering.extra has changed it" in user.run("warned.pop()")


def test_the_traceback_of_a_failed_import_has_only_the_frames_of_the_user(user: UserProgram) -> None:
    write_files(user.folder, {"failing.py": "1 / 0"})
    assert "importlib._bootstrap" not in user.error_of("importlib.invalidate_caches(); import failing")


HELPER = "import os\nRATE = 1\nOTHER = 0\ndef rate(): return RATE\n"
IMPORTERS = {
    "name": ("from .helper import RATE as value", "value"),
    "star": ("from .helper import *", "RATE, os"),
    "attribute": ("from . import helper\nvalue = 2 * helper.RATE", "value"),
    "call": ("from .helper import rate\nvalue = rate()", "value"),
    "default": ("from . import helper\ndef f(rate=helper.RATE): pass", "f"),
    "unaffected": ("import os\nfrom .helper import OTHER, rate\nfrom . import helper\ndef f(): return helper.RATE", ""),
}


@pytest.mark.parametrize("kind", IMPORTERS)
def test_what_a_module_has_taken_from_an_earlier_version_is_reported(user: UserProgram, kind: str) -> None:
    text, stale = IMPORTERS[kind]
    import_package(user, f"taken_{kind}", helper=HELPER, model=text)
    user.run("call(repr, model); reload(helper, 'import os\\nRATE = 1', 'RATE = 2'); call(repr, model)")
    if stale:
        assert f"{stale} from modules that were edited since" in user.run("warned.pop()")
    user.run("reload(helper, '2', '3'); importlib.reload(model); call(repr, model)")


def test_a_module_that_has_kept_a_discarded_one_is_reported(user: UserProgram) -> None:
    import_package(user, "discarded", helper=HELPER, model="from . import helper")
    user.run("call(repr, model); edit(helper, '1', '2'); del sys.modules['discarded.helper']")
    user.run("import discarded.helper; call(repr, model)")
    assert "discarded.model has got helper from modules that were edited" in user.run("warned.pop()")


def test_a_local_cluster_warns_of_what_its_workers_would_import_differently(tmp_path: Path) -> None:
    files = {"model.py": "TABLE = [1]", "early.py": "TABLE = [1]", "unused.py": "", "settings.py": SETTINGS}
    with user_program(tmp_path, None, files) as user:
        user.run(HELPERS.replace("connect()", "None"))
        user.run("import early, model, settings, unused; edit(early, '1', '22')")
        user.run("client = Client(n_workers=1, threads_per_worker=1); call(lambda: early.TABLE)")
        assert "early.py was edited after its import, and local workers" in user.run("warned.pop()")
        user.run("call(lambda: settings.GAIN); edit(unused, '', '#'); edit(model, '1', '22')")
        assert user.run("call(lambda: model.TABLE)") == [22]
        assert "model.py was edited after its import, and local workers" in user.run("warned.pop()")
        user.run("run(settings.configure, 3); settings.configure(3); call(lambda: settings.GAIN)")
        assert user.run("warned, logged") == [[], []]
        user.run("client.restart(); call(lambda: settings.GAIN); client.close()")
        assert "workers get GAIN from" in user.run("warned.pop()")


def test_the_bytecode_cache_shows_an_edit_before_the_import_of_starling(tmp_path: Path) -> None:
    script = f"""
        import pathlib, sys
        sys.dont_write_bytecode, sys.pycache_prefix = False, None
        import edited, same
        pathlib.Path(edited.__file__).write_text("TABLE = [2]")
        sys.path.append({str(TESTS.parent)!r})
        from starling._code.catalog import Catalog
        (catalog := Catalog()).update()
        print(catalog.modules["edited"].is_edited, catalog.modules["same"].is_edited)
    """
    write_files(tmp_path, {"main.py": script, "edited.py": "TABLE = [1]", "same.py": SETTINGS})
    assert subprocess.check_output([sys.executable, tmp_path / "main.py"], text=True) == "True False\n"


def test_changes_in_place_to_arrays_and_frames_are_found() -> None:
    numpy, pandas = pytest.importorskip("numpy"), pytest.importorskip("pandas")
    module = types.ModuleType("tables")
    vars(module).update(ARRAY=numpy.zeros(9), FRAME=pandas.DataFrame({"a": [1.5], "b": ["x"]}))
    assert not variable_states.find_changes("tables", module, ["ARRAY", "FRAME"])
    assert module.FRAME.a.sum() > module.ARRAY.sum()
    assert not variable_states.find_changes("tables", module, ["ARRAY", "FRAME"])
    module.ARRAY[3], module.FRAME.loc[0, "b"] = 1, "y"
    assert variable_states.find_changes("tables", module, ["ARRAY", "FRAME"]).keys() == {("ARRAY",), ("FRAME",)}
