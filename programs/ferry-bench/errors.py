"""Errors that end `ferry bench` with a message."""


class Failure(Exception):
    status = 125  # `git bisect run` skips such a commit


class UsageError(Failure):
    """Its exit status is in the request."""


class Interrupted(BaseException):
    """Its argument is the number of the signal."""
