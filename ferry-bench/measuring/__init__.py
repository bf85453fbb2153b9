"""The harness that `ferry bench` and the benchmarks in bench/ share: rounds, statistics and plots."""
