"""The order of measurements."""


def interleave(subjects, rounds):
    """Yields (round, subject). A round measures each subject once, and its first subject is the last of the next round.
    So a host that becomes faster or slower affects all subjects alike."""
    order = list(subjects)
    for number in range(rounds):
        for subject in order:
            yield number, subject
        order = order[1:] + order[:1]
