"""The parts of `SpecCluster`, which `starling.spec` exports."""
