"""Count function calls, which measures cost independently of the load on the machine."""

import cProfile


def count_calls(work):
    """Return how many functions `work` calls, built-in ones included."""
    profile = cProfile.Profile()
    profile.runcall(work)
    return sum(entry.callcount for entry in profile.getstats())
