"""The harness that `ferry bench` and the benchmarks in performance/ share: rounds, statistics and plots."""
