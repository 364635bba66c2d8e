"""After an edit of a sent module, a task sees the code and the set-up that its client has, or it fails."""

from __future__ import annotations

import os
import subprocess
import sys
import types
from collections.abc import Iterator
from pathlib import Path

import pytest
from nodes import TESTS, Nodes
from user_program import UserProgram, user_program, write_files
from waiting import TIMEOUT_SECONDS

from starling._code import variable_digests, variable_states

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


def test_a_constant_that_the_client_has_assigned_is_refused(user: UserProgram) -> None:
    state = "calls = 0\ndef count():\n    global calls\n    calls += 1"
    import_package(user, "assigned", model=f"RATE = 1\nLIMIT = 2\n{state}", settings=SETTINGS)
    assert user.run("model.count(); call(lambda: (model.RATE, settings.GAIN))") == [1, 1]
    assert "settings.GAIN has another value" in user.error_of("settings.configure(3); call(lambda: settings.GAIN)")
    assert "model.RATE has another value" in user.error_of("model.RATE = 7; call(lambda: model.RATE)")
    assert user.run("model.RATE = 1; call(lambda: model.RATE)") == 1
    assert user.run("model.LIMIT = 8; run(setattr, model, 'LIMIT', 8); call(lambda: model.LIMIT)") == 8
    assert "model.LIMIT has another value" in user.error_of("model.LIMIT = 9; call(lambda: model.LIMIT)")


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
    "nested": ("state.TABLE['a']['b'][0] = -2", "state.table", "TABLE['a']"),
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
    "new_lock": ("state.LOCK = state.threading.Lock()", "lambda: state.LOCK.locked()", ""),
    "by_value": ("NAMES = state.NAMES; NAMES.append(1)", "lambda: (NAMES, state.size())", ""),
    "by_task": ("state.SIZE = 5; exec('def task(): state.SIZE = 5; state.size()')", "task", ""),
}


@pytest.mark.parametrize("kind", CHANGES)
def test_a_changed_variable_is_refused_if_the_task_reads_it(user: UserProgram, kind: str) -> None:
    change, task, variable = CHANGES[kind]
    model = "def size():\n    from . import state\n    return state.size()"
    import_package(user, f"changed_{kind}", state=STATE, model=model)
    user.run(f"import functools; call(model.size); {change}")
    for _ in range(2):
        if variable:
            assert f"state.{variable} has another value" in user.error_of(f"call({task})")
        else:
            user.run(f"call({task})")


HABITS = """
    import collections, dataclasses, functools, heapq, logging, os
    MEMO, CACHE, HEAP, HISTORY, WEIGHTS, LOG, ENGINE = {}, {}, [], [], [], None, None
    OPTIONS, COUNTS = {"rate": 2, "client": None, "pid": os.getpid()}, collections.defaultdict(int)
    def _find(cache, key):
        if key not in cache:
            cache[key] = key
        return cache[key]
    def helper(key): return _find(MEMO, key)
    exec("def memoize(cache): return lambda f: lambda key: cache.setdefault(key, f(key))", library := {})
    decorated = library["memoize"](CACHE)(abs)
    class Wrapper:
        __module__ = "library"
        def __init__(self, cache, function):
            self.store = cache.setdefault
            self.cache = cache
            functools.update_wrapper(self, function)
        def __call__(self, key): return self.store(key, self.__wrapped__(key))
    wrapped = Wrapper(WRAPPED := {}, abs)
    def push(key): heapq.heappush(HEAP, key)
    def count(key): return COUNTS[key]
    class Lazy:
        def __getattr__(self, name):
            setattr(self, name, 3)
            return 3
    LAZY = Lazy()
    def lazy(_): return LAZY.size
    def loaded(_):
        if "MODEL" not in globals():
            globals()["MODEL"] = os.getpid()
        return MODEL
    def dispatch(key): return globals()["co" + str("unt")](key)
    def log(_): return LOG and LOG.debug("called")
    @dataclasses.dataclass
    class Context:
        scale: int
        results: list
        def scaled(self, x): return x * self.scale
    CONTEXT = Context(2, [])
    def scale(_): return CONTEXT.scale
    def scaled(x): return CONTEXT.scaled(x)
    def fields(_): return dataclasses.asdict(CONTEXT)
    class Job:
        def run(self, _): return self.rate()
        def rate(self): return OPTIONS["rate"]
        def report(self, _): return HISTORY
    def rate(_): return OPTIONS["rate"] + OPTIONS.get("extra", 0)
    def options(_): return dict(OPTIONS)
    def weight(_): return sum(WEIGHTS)
    def connect():
        global ENGINE
        ENGINE = {"pid": os.getpid()}
    def engine(_): return ENGINE
"""
HABIT_CHANGES = {
    "helper": ("state.helper(1)", "state.helper", ""),
    "decorator": ("state.decorated(1)", "lambda key: state.decorated(key)", ""),
    "wrapper": ("state.wrapped(1)", "lambda key: state.wrapped(key)", ""),
    "heap": ("state.push(1)", "state.push", ""),
    "default_dict": ("state.count(1)", "state.count", ""),
    "filled_default_dict": ("state.COUNTS[7] = 1", "state.count", "COUNTS"),
    "lazy": ("state.lazy(1)", "state.lazy", ""),
    "globals": ("state.loaded(1); state.HISTORY.append(1)", "state.loaded", ""),
    "computed_global": ("state.HISTORY.append(1)", "state.dispatch", ""),
    "logger": ("state.LOG = state.logging.getLogger('habits')", "state.log", ""),
    "other_attribute": ("state.CONTEXT.results.append(1)", "lambda x: state.scale(x) + state.CONTEXT.scale", ""),
    "attribute_of_method": ("state.CONTEXT.scale = 3", "state.scaled", "CONTEXT.scale"),
    "all_attributes": ("state.CONTEXT.results.append(1)", "state.fields", "CONTEXT.results"),
    "other_method": ("state.HISTORY.append(1)", "state.Job().run", ""),
    "named_method": ("state.HISTORY.append(1)", "state.Job().report", "HISTORY"),
    "inner_method": ("state.OPTIONS['rate'] = 3", "state.Job().run", "OPTIONS['rate']"),
    "other_key": ("state.OPTIONS['client'] = 1", "lambda x: state.rate(x) + state.OPTIONS['rate']", ""),
    "new_key": ("state.OPTIONS['extra'] = 1", "state.rate", "OPTIONS['extra']"),
    "all_keys": ("state.OPTIONS['client'] = 1", "state.options", "OPTIONS"),
    "read_by_call": ("state.WEIGHTS.append(1)", "state.weight", "WEIGHTS"),
    "each_process": ("run(state.connect); call(state.engine, 1); state.connect()", "state.engine", ""),
}


@pytest.fixture(scope="module")
def other_user(cluster: Nodes, tmp_path_factory: pytest.TempPathFactory) -> Iterator[UserProgram]:
    """A program compares its modules after an import only for a limited time in all, which other tests need."""
    with user_program(tmp_path_factory.mktemp("habits"), cluster, {}, PYTHONDONTWRITEBYTECODE="1") as user:
        user.run(HELPERS)
        yield user


@pytest.mark.parametrize("kind", HABIT_CHANGES)
def test_only_the_parts_that_a_task_reads_and_does_not_fill_are_compared(other_user: UserProgram, kind: str) -> None:
    user, (change, task, variable) = other_user, HABIT_CHANGES[kind]
    import_package(user, f"habit_{kind}", state=HABITS)
    user.run(f"call(state.weight, 0); {change}")
    if variable:
        assert f"state.{variable} has another value" in user.error_of(f"call({task}, 7)")
    else:
        user.run(f"call({task}, 7); None")


def test_a_change_by_an_import_is_refused_unless_workers_repeat_it(user: UserProgram) -> None:
    import_package(user, "registering", registry="RATE = 1\nNAMES = []")
    extra = "from . import registry\nregistry.NAMES.append(1)\nregistry.RATE = 2"
    write_files(user.folder, {"registering/extra.py": extra})
    user.run("importlib.invalidate_caches(); from registering import extra")
    assert user.run("call(lambda: (extra.registry.NAMES, registry.RATE)), warned") == [[[1], 2], []]
    write_files(user.folder, {"registering/more.py": "from . import registry\nregistry.NAMES.append(2)"})
    user.run("importlib.invalidate_caches(); from registering import more")
    assert "the import of registering.more has changed it" in user.error_of("call(lambda: registry.NAMES)")


def test_the_traceback_of_a_failed_import_has_only_the_frames_of_the_user(user: UserProgram) -> None:
    write_files(user.folder, {"failing.py": "1 / 0"})
    assert "importlib._bootstrap" not in user.error_of("importlib.invalidate_caches(); import failing")


HELPER = "import os\nRATE = 1\nOTHER = 0\ndef rate(): return RATE\n"
IMPORTERS = {
    "name": ("from .helper import RATE as value", "value"),
    "star": ("from .helper import *", "RATE"),
    "attribute": ("from . import helper\nvalue = 2 * helper.RATE", "value"),
    "call": ("from .helper import rate\nvalue = rate()", "value"),
    "default": ("from . import helper\ndef f(rate=helper.RATE): pass", "f"),
    "unaffected": ("import os\nfrom .helper import OTHER, rate\nfrom . import helper\ndef f(): return helper.RATE", ""),
}


@pytest.mark.parametrize("kind", IMPORTERS)
def test_what_a_module_has_taken_from_an_earlier_version_is_refused(user: UserProgram, kind: str) -> None:
    text, stale = IMPORTERS[kind]
    import_package(user, f"taken_{kind}", helper=HELPER, model=text)
    user.run("call(repr, model); reload(helper, 'import os\\nRATE = 1', 'RATE = 2'); call(repr, model)")
    if stale:
        error = user.error_of(f"call(lambda: model.{stale})")
        assert f"model.{stale} has another value" in error
        assert f"importlib.reload(taken_{kind}.model)" in error
    else:
        assert user.run("call(lambda: (model.OTHER, model.rate(), model.f()))") == [0, 2, 2]
    user.run(f"reload(helper, '2', '3'); importlib.reload(model); call(lambda: model.{stale or 'OTHER'})")


def test_a_module_that_has_kept_a_discarded_one_is_refused(user: UserProgram) -> None:
    import_package(user, "discarded", helper=HELPER, model="from . import helper\ndef rate(): return helper.RATE")
    user.run("call(model.rate); edit(helper, '1', '2'); del sys.modules['discarded.helper']; import discarded.helper")
    assert "discarded.model.helper has another value" in user.error_of("call(model.rate)")


LOCAL_CLIENT = HELPERS.replace("connect()", "Client(n_workers=1, threads_per_worker=1)")


def test_a_local_cluster_runs_what_the_program_has_imported(tmp_path: Path) -> None:
    files = {"model.py": "TABLE = [1]", "early.py": "TABLE = [1]", "settings.py": SETTINGS}
    with user_program(tmp_path, None, files) as user:
        user.run("import early, model, settings; Path(early.__file__).write_text('TABLE = [22]')")
        user.run(LOCAL_CLIENT)
        user.run("run(settings.configure, 3); settings.configure(3)")
        assert user.run("call(lambda: (early.TABLE, settings.GAIN))") == [[1], 3]
        assert user.run("edit(model, '1', '22'); call(lambda: model.TABLE)") == [1]
        assert user.run("importlib.reload(model); call(lambda: (model.TABLE, settings.GAIN))") == [[22], 3]
        assert "GAIN has another value" in user.error_of("client.restart(); call(lambda: settings.GAIN)")
        assert user.run("client.close(); warned, logged") == [[], []]


def test_a_process_that_starts_after_an_edit_runs_the_submitted_version(tmp_path: Path) -> None:
    with user_program(tmp_path, None, {"model.py": "def rate(_): return 1"}) as user:
        user.run(LOCAL_CLIENT)
        user.run("import model; gate = client.submit(lambda: starling.Event('edited').wait())")
        user.run("rate = client.submit(model.rate, gate); edit(model, '1', '22'); starling.Event('edited').set()")
        assert user.run("rate.result()") == 1
        user.run("client.close()")


@pytest.mark.parametrize("is_sent", [False, True])
def test_a_module_runs_in_the_folder_of_its_import(tmp_path: Path, is_sent: bool) -> None:
    module = "NAME = open('name').read()\ndef names(): return NAME, open('name').read() # old"
    files = {"early.py": module, "late.py": module, "name": "first", "a/name": "a", "b/name": "b"}
    with user_program(tmp_path, None, files) as user:
        user.run(f"import os; sys.path.insert(0, {str(tmp_path)!r}); os.chdir(sys.path[0]); import early")
        user.run(LOCAL_CLIENT)
        if is_sent:
            user.run("call(abs, 1); reload(early, 'old', 'newer')")
        user.run("os.chdir('a'); import late; os.chdir('../b')")
        assert user.run("call(early.names), call(late.names)") == [["first", "b"], ["a", "b"]]
        assert user.run("client.restart(); os.chdir('..'); call(late.names)") == ["a", "first"]
        user.run("client.close()")


@pytest.mark.parametrize(
    "task",
    [
        "[client.submit(model.rate, x) for x in range(3000)]; model.RATE = 9; client.submit(model.rate, -1).result()",
        "model.RATE = 9; client.gather(client.map(lambda item: item.rate(), [model.Item()] * 50, pure=False))",
        "model.RATE = 9; client.gather(client.map(functools.partial(model.rate, bytes(5000)), range(50)))",
        "model.RATE = 9; call(lambda item: item.rate(), client.scatter(model.Item()))",
        "import dask.bag; model.RATE = 9; dask.bag.range(600, npartitions=600).map(model.rate).sum().compute()",
    ],
    ids=["after many calls", "arguments", "shared function", "scattered", "graph"],
)
def test_a_changed_variable_is_refused_in_every_form_of_call(local_user: UserProgram, task: str) -> None:
    assert local_user.run("model.RATE = 1; call(model.rate)") == 1
    assert "model.RATE has another value" in local_user.error_of(task)


@pytest.mark.parametrize("submit", ["[client.submit(model.rate, 'held')]", "client.map(model.rate, range(-50, 0))"])
def test_a_held_result_is_not_reused_after_a_change(local_user: UserProgram, submit: str) -> None:
    assert local_user.run(f"model.RATE = 1; held = {submit}; client.gather(held)[0]") == 1
    assert "model.RATE has another value" in local_user.error_of(f"model.RATE = 7; {submit}[0].result()")
    assert local_user.run(f"model.RATE = 1; {submit}[0].key == held.pop(0).key") is True
    local_user.run("held = None")


def test_a_return_to_the_imported_value_after_a_set_up_is_refused(user: UserProgram) -> None:
    import_package(user, "undone", model="RATE = 1\ndef rate(): return RATE")
    assert user.run("call(model.rate); run(setattr, model, 'RATE', 9); model.RATE = 9; call(model.rate)") == 9
    assert "model.RATE has another value" in user.error_of("model.RATE = 1; call(model.rate)")
    assert user.run("run(setattr, model, 'RATE', 1); call(model.rate)") == 1


@pytest.fixture(scope="module")
def local_user(program: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[UserProgram]:
    model = "RATE = 1\ndef rate(*_): return RATE\nclass Item:\n    def rate(self): return RATE"
    with user_program(tmp_path_factory.mktemp("local"), None, {"model.py": model}) as user:
        user.run(LOCAL_CLIENT)
        user.run("import functools, model")
        yield user
        user.run("client.close()")


def test_what_the_top_level_of_a_script_has_set_is_no_false_alarm(program: str, tmp_path: Path) -> None:
    script = """
        import logging, sqlite3, numpy, starling, settings
        class Options:
            pass
        settings.NAMES = {name: frozenset(name) for name in {"alpha", "beta", "gamma"}}
        settings.OPTIONS = Options()
        settings.OPTIONS.weights, settings.OPTIONS.scale = numpy.arange(3), lambda x: 2 * x
        settings.DATABASE, settings.LOG = sqlite3.connect(":memory:"), logging.getLogger("job")
        if __name__ == "__main__":
            with starling.Client(n_workers=1, threads_per_worker=1) as client:
                print(client.submit(settings.total).result())
    """
    settings = """
        NAMES = OPTIONS = DATABASE = LOG = None
        def total():
            LOG.debug("%s", DATABASE)
            return OPTIONS.scale(len(NAMES)) + OPTIONS.weights.sum()
    """
    write_files(tmp_path, {"main.py": script, "settings.py": settings})
    command = [sys.executable, tmp_path / "main.py"]
    environment = {**os.environ, "PYTHONPATH": str(TESTS.parent)}
    assert subprocess.check_output(command, env=environment, text=True) == "9\n"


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


LARGE_VALUES = {
    "frame": lambda pandas, n: pandas.DataFrame({"key": ["a"] * 250_000, "value": n}),
    "objects": lambda pandas, n: pandas.Series([None] * 250_000 + [n], dtype=object),
    "levels": lambda pandas, n: pandas.MultiIndex.from_product([range(250_000), [n]]),
    "records": lambda pandas, n: [{"value": n}] * 250_000,
    "dict": lambda pandas, n: {key: [n] for key in range(201_000)},
    "set": lambda pandas, n: {*range(3, 250_000), n},
}


@pytest.mark.parametrize("kind", LARGE_VALUES)
def test_large_values_have_equal_digests_only_if_they_are_equal(kind: str) -> None:
    pandas = pytest.importorskip("pandas")
    first, same, other = (
        variable_digests.digest_of({"VALUE": LARGE_VALUES[kind](pandas, n)}, ("VALUE",), ()) for n in (1, 1, 2)
    )
    assert first == same != other
