"""Optuna's DaskStorage."""

from dask.distributed import Client


def objective(trial):
    return (trial.suggest_float("x", -5, 5) - 2) ** 2


def main(client):
    import optuna
    from optuna_integration import DaskStorage

    optuna.logging.set_verbosity(optuna.logging.ERROR)
    study = optuna.create_study(storage=DaskStorage())
    client.gather([client.submit(study.optimize, objective, n_trials=5, pure=False) for _ in range(4)])
    assert len(study.trials) == 20 and study.best_value < 4


if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        main(client)
