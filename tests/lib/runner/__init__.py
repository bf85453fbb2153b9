"""The parts of tests/conftest.py."""
