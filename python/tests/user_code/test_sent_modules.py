"""The user's modules arrive on workers that lack them."""

from __future__ import annotations

import importlib.machinery
import os
import random
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from nodes import TESTS, Nodes
from user_program import UserProgram, user_program, write_files
from waiting import TIMEOUT_SECONDS, until

pytestmark = [pytest.mark.timeout(2 * TIMEOUT_SECONDS), pytest.mark.slow]

PROJECT = {
    "shop/__init__.py": "from . import prices",
    "shop/prices.py": """
        from .tax.rates import VAT
        def gross(net):
            return net * (100 + VAT) // 100
        def discounted(net):
            from shop import discounts
            return net - discounts.AMOUNT
    """,
    "shop/discounts.py": "AMOUNT = 3",
    "shop/unused.py": "",
    "shop/tax/__init__.py": "",
    "shop/tax/rates.py": "import units\nVAT = 20",
    "units.py": "FACTOR = 1000",
    "company/geo/points.py": "def origin(): return 0, 0",
    "private.py": "TOKEN = 'not for workers'",
    "loading.py": "import importlib\ndef value_of(name): return importlib.import_module(name).VALUE",
    "by_name.py": "VALUE = 9",
    "never_imported.py": "",
    "other_kind.py": "class Weight:\n    grams = 5",
    "model.py": """
        import dataclasses, pathlib, starling, traceback
        state = {}
        @dataclasses.dataclass
        class Point:
            x: int
        class Refusal(Exception):
            pass
        def refuse():
            raise Refusal("no")  # the line of the error
        def own_traceback():
            try:
                refuse()
            except Refusal:
                return traceback.format_exc()
        def read_table():
            return (pathlib.Path(__file__).parent / "table.csv").read_text()
        def fibonacci(n):
            if n < 2:
                return Point(n)
            client = starling.get_client()
            return Point(sum(it.x for it in client.gather(client.map(fibonacci, [n - 1, n - 2]))))
        def double(value):
            return value * 2
        class Counter:
            count = 0
            def add(self, point):
                self.count += getattr(point, "grams", None) or point.x
                return Point(self.count)
        class Setup(starling.WorkerPlugin):
            name = "setup"
            def setup(self, worker):
                state["plugin"] = worker.name
    """,
}
LARGE = "VALUE = 1\n" + "# A table.\n" * 400_000
VERSIONED = """
    import os, time, starling
    class Version:
        number = {0}
    def number(_=None):
        import helper
        return helper.NUMBER
    def around(action):
        before = number()
        action()
        import versioned
        return before, number(), versioned.Version(), os.getpid()
"""


def versioned(number: int) -> dict[str, str]:
    return {"versioned.py": VERSIONED.format(number), "helper.py": f"NUMBER = {number}"}


def checkout(rate: int) -> dict[str, str]:
    """A package with a data file, and with a submodule that is imported late."""
    package = """
        import pathlib
        from .rates import RATE
        def total():
            from . import late
            return RATE + late.VALUE + int(pathlib.Path(__file__).with_name("table.txt").read_text())
    """
    files = {"__init__.py": package, "rates.py": f"RATE = {rate}", "late.py": "VALUE = 10", "table.txt": "100"}
    return {f"checkout/{name}": text for name, text in files.items()}


@pytest.fixture(scope="module")
def cluster(program: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    """One worker with one slot, which has the modules of the folder `own`."""
    nodes = Nodes(program, tmp_path_factory.mktemp("cluster"))
    write_files(
        nodes.folder / "own", {"same.py": "VALUE = 1", "differing.py": "VALUE = 'worker'", "units/data.txt": ""}
    )
    write_files(nodes.folder / "own", {"binding.py": "from helper import NUMBER", **checkout(1)})
    write_files(nodes.folder / "own", {"large_same.py": LARGE, "large_other.py": LARGE})
    try:
        nodes.start_scheduler()
        nodes.start_worker("first", nodes.folder / "own")
        yield nodes
    finally:
        for name in list(nodes.processes):
            nodes.kill(name)


@pytest.fixture(scope="module")
def user(cluster: Nodes, tmp_path_factory: pytest.TempPathFactory) -> Iterator[UserProgram]:
    with user_program(tmp_path_factory.mktemp("project"), cluster, PROJECT) as user:
        user.run("import by_name, company.geo.points, loading, model, other_kind, private, units")
        user.run("import shop.discounts, shop.unused; client = connect()")
        yield user


def test_only_what_a_task_needs_is_sent_and_logged(user: UserProgram) -> None:
    assert user.run("client.submit(shop.prices.gross, 100).result()") == 120
    assert user.run("client.submit(shop.prices.discounted, 10).result()") == 7
    assert user.run("client.submit(lambda private: len(private), 'private').result()") == 7
    sent = "shop, shop.discounts, shop.prices, shop.tax, shop.tax.rates, units"
    assert user.run("logged") == [f"sending modules to workers that lack them: {sent}"]


def test_a_task_cannot_ask_for_a_module(user: UserProgram) -> None:
    user.run("def ask(name): return shop.prices.gross(1), eval('__imp' + 'ort__')(name[::-1])")
    assert "No module named 'private'" in user.error_of("client.submit(ask, 'etavirp').result()")
    user.run("def lazy():\n    import units, never_imported")
    assert "'never_imported': install the module" in user.error_of("client.submit(lazy).result()")


@pytest.mark.base
def test_functions_of_the_script_bring_their_modules(user: UserProgram) -> None:
    user.run("def inner():\n    from company.geo import points\n    return points.origin()")
    assert user.run("client.submit(inner).result()") == [0, 0]
    assert user.run("client.submit(lambda: units.FACTOR).result()") == 1000
    assert user.run("client.submit(loading.value_of, 'by_name').result()") == 9


def test_a_package_that_lists_its_submodules(user: UserProgram) -> None:
    listing = """
        import importlib, pkgutil
        found = [importlib.import_module(it.name).NAME for it in pkgutil.iter_modules(__path__, "formats.")]
    """
    files = {
        "formats/__init__.py": listing,
        "formats/csv.py": "NAME = 'csv'",
        "formats/xml/__init__.py": "NAME = 'xml'",
    }
    write_files(user.folder, files)
    user.run("importlib.invalidate_caches(); import formats")
    assert user.run("client.submit(lambda: formats.found).result()") == ["csv", "xml"]


def test_maps_of_every_form(user: UserProgram) -> None:
    assert user.run("sum(client.gather(client.map(model.double, range(100))))") == 9900
    assert user.run("sum(client.gather(client.map(lambda p: p.x, [model.Point(x) for x in range(50)])))") == 1225
    user.run("numbers = list(range(2000))\ndef large(x):\n    import units\n    return numbers[x] * units.FACTOR")
    assert user.run("sum(client.gather(client.map(large, range(40))))") == 780_000
    assert user.run("client.submit(lambda data: len(model.double(data)), bytes(2 << 20)).result()") == 4 << 20


def test_instances_travel_in_both_directions(user: UserProgram) -> None:
    assert user.run("client.submit(model.Point, 3).result() == model.Point(3)")
    # These calls do not name the module.
    assert user.run("client.submit(repr, client.submit(model.Point, 4)).result()") == "Point(x=4)"
    assert user.run("client.submit(repr, client.scatter(model.Point(5))).result()") == "Point(x=5)"
    assert user.run("client.submit(model.fibonacci, 4).result() == model.Point(3)")
    user.run("queue = starling.Queue('points'); queue.put(client.submit(model.Point, 6))")
    assert user.run("client.submit(lambda: repr(starling.Queue('points').get().result())).result()") == "Point(x=6)"


def test_errors_have_their_class_and_source_lines(user: UserProgram) -> None:
    assert user.run("type(client.submit(model.refuse).exception()) is model.Refusal")
    assert "# the line of the error" in user.error_of("client.submit(model.refuse).result()")
    (user.folder / "model.py").rename(user.folder / "moved")
    assert "# the line of the error" in user.run("client.submit(model.own_traceback).result()")
    assert "data files are not sent" in user.error_of("client.submit(model.read_table).result()")


def test_actors(user: UserProgram) -> None:
    user.run("counter = client.submit(model.Counter, actor=True).result()")
    assert user.run("counter.add(model.Point(2)).result() == model.Point(2)")
    assert user.run("counter.add(other_kind.Weight()).result() == model.Point(7)")
    user.run("del counter")


def test_pickles_among_the_arguments(user: UserProgram) -> None:
    user.run("import cloudpickle; pickled = cloudpickle.dumps(lambda: other_kind.Weight.grams)")
    assert user.run("client.submit(lambda data: cloudpickle.loads(data)(), pickled).result()") == 5


def test_plugins_and_run_share_the_state_of_modules_with_tasks(user: UserProgram) -> None:
    user.run("client.register_plugin(model.Setup()); client.run(lambda: model.state.update(run=True))")
    assert user.run("client.submit(lambda: (model.state, units.FACTOR)).result()[0]") == {
        "plugin": "first",
        "run": True,
    }
    user.run("client.unregister_worker_plugin('setup')")
    assert not user.run("client.submit(lambda: 'model' in sys.modules, pure=False).result()")


@pytest.mark.full_program
def test_dask_collections(user: UserProgram) -> None:
    user.run("import dask, dask.bag, dask.dataframe, pandas")
    assert user.run("dask.delayed(repr)(dask.delayed(model.Point)(1)).compute()") == "Point(x=1)"
    assert user.run("dask.bag.range(8, npartitions=4).map(model.Point).map(repr).compute()")[-1] == "Point(x=7)"
    user.run("frame = dask.dataframe.from_pandas(pandas.DataFrame({'a': range(10)}), npartitions=3)")
    assert user.run("int(frame.map_partitions(model.double).a.sum().compute())") == 90
    user.run("with dask.config.set({'starling.send-modules': False}): future = client.submit(model.double, 77)")
    assert "No module named 'model'" in user.error_of("future.result()")


def test_the_clients_module_replaces_a_different_copy_only_for_its_tasks(cluster: Nodes, tmp_path: Path) -> None:
    files = {"same.py": "VALUE = 1", "differing.py": "VALUE = 'client'", "extra.py": "VALUE = 2"}
    own_value = "__import__('differing').VALUE"
    with cluster.client() as other, user_program(tmp_path, cluster, files) as user:
        other.submit(exec, "import differing, same; same.STATE = 3", {}, pure=False).result()
        user.run("import same, differing, extra; client = connect()")
        assert user.run("client.submit(lambda: (same.STATE, differing.VALUE)).result()") == [3, "client"]
        assert other.submit(eval, own_value, {}, pure=False).result() == "worker"
        assert user.run("client.submit(lambda: (differing.VALUE, extra.VALUE)).result()") == ["client", 2]
        assert user.run("client.close(); warned") == []


def test_a_workers_own_module_gets_each_version_of_what_it_imports(cluster: Nodes, tmp_path: Path) -> None:
    files = {"binding.py": "from helper import NUMBER", "helper.py": "NUMBER = 1", "same.py": "VALUE = 1"}
    with user_program(tmp_path, cluster, files) as user:
        user.run("import binding, helper, same; client = connect()")
        submit = "client.submit(lambda: (binding.NUMBER, same.VALUE)).result()"
        assert user.run(submit) == [1, 1]
        write_files(tmp_path, {"helper.py": "NUMBER = 222"})
        assert user.run(f"importlib.reload(helper); importlib.reload(binding); {submit}") == [222, 1]
        assert user.run("client.close(); warned") == []


def test_an_old_checkout_keeps_the_parts_that_are_not_sent(cluster: Nodes, tmp_path: Path) -> None:
    with cluster.client() as other, user_program(tmp_path, cluster, checkout(2)) as user:
        own_total = "__import__('checkout').total()"
        assert other.submit(eval, own_total, {}, pure=False).result() == 111
        user.run("import checkout; client = connect()")
        shutil.rmtree(tmp_path / "checkout")
        assert user.run("client.submit(checkout.total).result()") == 112
        assert other.submit(eval, own_total, {}, pure=False).result() == 111


def test_a_client_keeps_the_workers_equal_copy_while_another_hides_it(cluster: Nodes, tmp_path: Path) -> None:
    with (
        user_program(tmp_path / "one", cluster, {"differing.py": "VALUE = 'client'"}) as one,
        user_program(tmp_path / "two", cluster, {"differing.py": "VALUE = 'worker'"}) as two,
    ):
        for user in (one, two):
            user.run("import differing; client = connect()")
        one.run("client.register_worker_callbacks(lambda: differing.VALUE)")
        for user, value in [(one, "client"), (two, "worker")] * 2:
            assert user.run("client.submit(lambda: differing.VALUE, pure=False).result()") == value
        one.run("client.unregister_worker_plugin(*client.submit(lambda: list(get_worker().plugins)).result())")


def test_a_different_copy_of_a_module_that_is_too_large_to_send_is_refused(cluster: Nodes, tmp_path: Path) -> None:
    files = {"large_same.py": LARGE, "large_other.py": f"{LARGE}VALUE = 2"}
    with user_program(tmp_path, cluster, files) as user:
        user.run("import large_other, large_same; client = connect()")
        assert user.run("client.submit(lambda: large_same.VALUE).result()") == 1
        assert "module large_other (" in user.error_of("client.submit(lambda: large_other.VALUE).result()")


def test_what_is_not_the_users_source_is_not_sent(cluster: Nodes, tmp_path: Path) -> None:
    write_files(tmp_path, {"outside/linked.py": "", "outside/beside.py": ""})
    files = {
        ".venv/lib/python3/site-packages/installed.py": "",
        "vendor/vendored.py": "",
        "vendor/vendored-1.dist-info/RECORD": "vendored.py,,\n",
        "src/editable/__init__.py": "",
        "huge.py": "# A table.\n" * 400_000,
    }
    # The folder of the script is also the home folder.
    with user_program(tmp_path / "home", cluster, files, HOME=str(tmp_path / "home")) as user:
        (user.folder / "linked.py").symlink_to(tmp_path / "outside/linked.py")
        folders = [str(user.folder / it) for it in (".venv/lib/python3/site-packages", "vendor", "src", "../outside")]
        user.run(f"sys.path += {folders}; import beside, editable, huge, installed, linked, vendored")
        assert user.run("client = connect(); client.submit(lambda: editable.__name__).result()") == "editable"
        for name in ("beside", "huge", "installed", "linked", "vendored"):
            assert f"No module named '{name}', which" in user.error_of(f"client.submit(lambda: {name}).result()")
        assert user.run("logged") == ["sending modules to workers that lack them: editable"]


def test_a_compiled_extension_is_not_sent(user: UserProgram) -> None:
    import numpy.fft

    extension = next(Path(numpy.fft.__file__).parent.glob(f"*{importlib.machinery.EXTENSION_SUFFIXES[0]}"))
    write_files(user.folder, {"native/__init__.py": f"from . import {extension.name.partition('.')[0]}"})
    (user.folder / "native" / extension.name).write_bytes(extension.read_bytes())
    error = user.error_of("importlib.invalidate_caches(); import native; client.submit(lambda: native).result()")
    assert "no compiled extensions" in error


def test_the_setting_and_the_option_turn_it_off(cluster: Nodes, tmp_path: Path) -> None:
    with user_program(tmp_path, cluster, versioned(1)) as user:
        user.run("import helper, versioned")
        assert "No module named" in user.error_of("connect(send_modules=False).submit(versioned.number).result()")
        user.run("os.environ['DASK_STARLING__SEND_MODULES'] = 'False'; sys.modules['dask'] = None")
        assert "No module named" in user.error_of("connect().submit(versioned.number).result()")
        assert user.run("logged") == []


def test_workers_run_what_the_client_has_imported(user: UserProgram) -> None:
    write_files(user.folder, {"edited.py": "def rate(): return 1", "early.py": "def rate(): return 1"})
    user.run("importlib.invalidate_caches(); import edited; first = client.submit(edited.rate); import early")
    write_files(user.folder, {"edited.py": "def rate(): return 222", "early.py": "def rate(): return 333"})
    assert user.run("client.submit(edited.rate, pure=False).result()") == 1
    assert user.run("importlib.reload(edited); client.gather([first, client.submit(edited.rate)])") == [1, 222]
    # The client has made no call between this import and the edit.
    assert user.run("client.submit(early.rate).result(), warned") == [1, []]


def test_an_upload_replaces_a_sent_module(user: UserProgram, tmp_path: Path) -> None:
    write_files(user.folder, {"uploaded.py": "def origin(): return 'sent'"})
    write_files(tmp_path, {"uploaded.py": "def origin(): return 'upload'"})
    user.run("importlib.invalidate_caches(); import uploaded")
    assert user.run("client.submit(uploaded.origin, pure=False).result()") == "sent"
    user.run(f"client.upload_file({str(tmp_path / 'uploaded.py')!r}, load=False)")
    assert user.run("client.submit(uploaded.origin, pure=False).result()") == "upload"


def test_many_tasks_share_a_large_module(user: UserProgram) -> None:
    write_files(user.folder, {"table.py": f"def get(x): return x\n# {random.Random(0).randbytes(300_000).hex()}"})
    user.run("importlib.invalidate_caches(); import table")
    assert user.run("sum(client.gather(client.map(table.get, range(500))))") == 124_750


def test_the_package_of_a_module_that_runs_as_the_script(cluster: Nodes, tmp_path: Path) -> None:
    script = "import sys, starling\nfrom ..rates import rate\nc = starling.Client(sys.argv[1], secret_file=sys.argv[2])"
    files = {"job/rates.py": "def rate(): return 5", "job/steps/run.py": f"{script}\nprint(c.submit(rate).result())"}
    write_files(tmp_path, files)
    command = [sys.executable, "-m", "job.steps.run", cluster.address, str(cluster.secret)]
    environment = {**os.environ, "PYTHONPATH": str(TESTS.parent)}
    process = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert process.stdout == "5\n"
    assert "starling: sending modules to workers that lack them: job.rates\n" in process.stderr


def test_two_clients_run_their_own_versions_in_one_process(cluster: Nodes, tmp_path: Path) -> None:
    with (
        user_program(tmp_path / "one", cluster, versioned(1)) as one,
        user_program(tmp_path / "two", cluster, versioned(2)) as two,
    ):
        for user in (one, two):
            user.run("import helper, versioned; client = connect()")
        for number, user in [(1, one), (2, two)] * 2:
            assert user.run("client.submit(versioned.number, pure=False).result()") == number
        check_overlapping_tasks(one, two)


def check_overlapping_tasks(one: UserProgram, two: UserProgram) -> None:
    """The first client's task is suspended while that of the second runs, and both end together."""
    one.run("""
        def wait():
            subtask = get_client().submit(abs, 1, workers=["absent"])
            starling.Event("started").set()
            while not os.path.exists(gate):
                try:
                    subtask.result(timeout=0.5)
                except TimeoutError:
                    pass
    """)
    gate = one.folder / "gate"
    one.run(f"gate = {str(gate)!r}; future = client.submit(versioned.around, wait); starling.Event('started').wait()")
    two.run("future = client.submit(versioned.around, lambda: None); future.exception()")
    gate.touch()
    report = "a, b, version, process = future.result(); a, b, type(version) is versioned.Version, process"
    first, second = one.run(report), two.run(report)
    assert (first, second) == ([1, 1, True, first[3]], [2, 2, True, first[3]])


@pytest.mark.full_program
def test_two_clients_run_their_own_versions_in_threads(cluster: Nodes, tmp_path: Path) -> None:
    with user_program(tmp_path / "host", None, {}, HOME=str(tmp_path)) as host:
        address = host.run(
            "client = Client(processes=False, n_workers=1, threads_per_worker=2); client.scheduler.address"
        )
        with (
            user_program(tmp_path / "one", None, versioned(1), HOME=str(tmp_path)) as one,
            user_program(tmp_path / "two", None, versioned(2), HOME=str(tmp_path)) as two,
        ):
            for user in (one, two):
                user.run(f"import helper, versioned; client = Client({address!r})")
            check_overlapping_tasks(one, two)


def test_a_local_cluster_gets_only_modules_that_it_cannot_find(tmp_path: Path) -> None:
    with user_program(tmp_path, None, {**versioned(1), "src/late.py": "VALUE = 4"}) as user:
        user.run("import helper, versioned; client = Client(n_workers=1, threads_per_worker=1)")
        assert user.run("client.submit(versioned.number).result(), logged") == [1, []]
        write_files(tmp_path, {"helper.py": "NUMBER = 222"})
        assert user.run("importlib.reload(helper); client.submit(versioned.number).result(), logged") == [222, []]
        assert user.run("client.restart(); client.submit(versioned.number).result()") == 222
        user.run(f"sys.path.append({str(tmp_path / 'src')!r}); import late")
        assert user.run("client.submit(lambda: late.VALUE).result(), warned") == [4, []]


@pytest.mark.full_program
@pytest.mark.parametrize("workers", [0, 1])
def test_a_worker_that_joins_a_local_cluster(program: str, tmp_path: Path, workers: int) -> None:
    nodes = Nodes(program, tmp_path)
    with user_program(tmp_path / "project", None, versioned(1), HOME=str(tmp_path)) as user:
        user.run(f"options = dict(n_workers={workers}, threads_per_worker=1, secret_file={str(nodes.secret)!r})")
        user.run("import helper, versioned; client = Client(starling.LocalCluster(**options))")
        nodes.address = user.run("client.cluster.scheduler_address")
        nodes.start_worker("other")
        try:
            if workers:
                user.run("client.wait_for_workers(2)")
            assert user.run("client.submit(versioned.number, workers=['other']).result()") == 1
        finally:
            nodes.kill("other")


@pytest.mark.full_program
def test_tasks_and_data_sets_outlive_their_client_its_workers_and_the_leader(nodes: Nodes, tmp_path: Path) -> None:
    marker = tmp_path / "marker"
    nodes.start_worker("first")
    with user_program(tmp_path / "project", nodes, PROJECT) as user:
        user.run("import model, shop; client = connect()")
        user.run("client.publish_dataset(point=client.submit(model.Point, 8), plain=model.Point(9))")
        user.run(f"def mark(): Path({str(marker)!r}).write_text(str(shop.prices.gross(10)))")
        user.run("starling.fire_and_forget(client.submit(mark, workers=['late']))")
    shutil.rmtree(tmp_path / "project")
    nodes.start_worker("late")
    until(lambda: marker.exists() and marker.read_text() == "12")
    for name in ("first", "late", "scheduler"):
        nodes.kill(name)
    nodes.start_scheduler()
    nodes.start_worker("last")
    with nodes.client() as client:
        assert client.submit(repr, client.get_dataset("point")).result() == "Point(x=8)"
        read = "repr(__import__('starling').get_client().get_dataset('plain'))"
        assert client.submit(eval, read, {}).result() == "Point(x=9)"


@pytest.mark.full_program
def test_modules_are_stored_once_and_freed_when_nothing_needs_them(nodes: Nodes, tmp_path: Path) -> None:
    events = tmp_path / "events"
    module = f"""
        import os, weakref
        def record(text):
            with open({str(events)!r}, "a") as file:
                file.write(text)
        class Marker:
            pass
        if "ADDRESS" not in os.environ:
            record("imported ")
            marker = Marker()
            weakref.finalize(marker, os.rename, {str(events)!r}, {str(events)!r} + "-freed")
        def same(value):
            return value
    """
    nodes.start_worker("first")
    with user_program(tmp_path / "project", nodes, {"marked.py": module}) as user:
        user.run("import marked; client = connect()")
        user.run("def holders(): return [it for it in client._session._tasks() if str(it.key).startswith('modules-')]")
        user.run("futures = client.map(marked.same, range(200)); client.gather(futures)")
        user.run("for x in range(200, 220): client.submit(marked.same, x).result()")
        assert user.run("len(holders())") == 1
        user.run("del futures; until(lambda: not holders())")
        until(Path(f"{events}-freed").exists)
    assert Path(f"{events}-freed").read_text() == "imported "


@pytest.mark.full_program
def test_a_notebook_with_autoreload(cluster: Nodes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    import nbclient
    import nbformat

    write_files(tmp_path, {"rates.py": "TABLE = [1]\ndef rate():\n    return 1\n"})
    cells = [
        "%load_ext autoreload\n%autoreload 2\nimport os, pathlib, rates, starling",
        f"os.chdir('/'); client = starling.Client({cluster.address!r}, secret_file={str(cluster.secret)!r})",
        "first = client.submit(rates.rate); assert first.result() == 1",
        "path = pathlib.Path(rates.__file__); path.write_text(path.read_text().replace(' 1', ' 222'))\n"
        "os.utime(path, (path.stat().st_mtime + 5,) * 2)",
        "assert rates.rate() == 222\nassert client.submit(rates.rate).result() == 222",
        "path.write_text(path.read_text().replace('[1]', '[3]')); os.utime(path, (path.stat().st_mtime + 10,) * 2)",
        "assert client.submit(lambda: rates.TABLE).result() == rates.TABLE == [3]\nclient.close()",
    ]
    monkeypatch.setenv("PYTHONPATH", str(TESTS.parent))
    monkeypatch.setenv("HOME", str(tmp_path))
    # The first import leaves a `.pyc` file, which a patch by autoreload does not replace.
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    notebook = nbformat.v4.new_notebook(cells=list(map(nbformat.v4.new_code_cell, cells)))
    nbclient.NotebookClient(notebook, timeout=TIMEOUT_SECONDS, resources={"metadata": {"path": tmp_path}}).execute()
