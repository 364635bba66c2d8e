"""The nodes behind `Scheduler`, `Worker` and `Nanny`. Each runs in a companion, a `starling client` subprocess."""
