"""Count function calls, as a measure of cost that does not depend on system load."""

import cProfile


def count_calls(work):
    """Return the number of function calls that `work` makes, including calls to built-ins."""
    profile = cProfile.Profile()
    profile.runcall(work)
    return sum(entry.callcount for entry in profile.getstats())
