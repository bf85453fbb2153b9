#!/bin/sh
# test: check background -- --seeds 10000
# test[between]: check background -- --between --seeds 5000
# test[replicas]: check background -- --replicas --seeds 2000
# The simulator finds each mutant of tests/lib/defects/cluster.edits, between.edits and
# replication.edits.
exec build/tests/sim/never_twice/never_twice_mutants --mutants "$@"
