"""A cell with `Client()` that runs twice starts two clusters."""

import warnings

import pytest

import starling
from starling import Client

pytestmark = pytest.mark.slow
OPTIONS = {"n_workers": 0, "dashboard_address": None}


def test_a_second_local_cluster_says_so_and_its_advice_works():
    with Client(**OPTIONS) as first:
        with pytest.warns(UserWarning, match="another local cluster") as caught:
            second = Client(**OPTIONS)
        second.close()
        assert starling.get_client() is first
        (warning,) = caught
        assert first.cluster.scheduler_address in str(warning.message)
        assert warning.filename == __file__


def test_other_clients_are_silent():
    with warnings.catch_warnings():
        warnings.filterwarnings("error", ".*another local cluster")
        with Client(**OPTIONS) as first:
            Client(first.cluster).close()
            Client(first.cluster.scheduler_address).close()
            Client(**OPTIONS, set_as_default=False).close()
        Client(**OPTIONS).close()
