"""The harness that `ferry bench` and the benchmarks in tests/performance/ share: rounds, statistics and plots."""
