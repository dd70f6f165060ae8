"""Sequential scripts in virtual time, so that a node or a chain reads as the steps that it takes.

A script is a generator. It yields a wait, which is a function that takes the callback that resumes the script.
"""

from functools import partial


class Script:
    """Runs a generator until it returns or is stopped."""

    def __init__(self, steps):
        self._steps = steps
        self._is_stopped = False
        self._resume()

    def stop(self):
        self._is_stopped = True

    def _resume(self, result=None):
        if self._is_stopped:
            return
        try:
            wait = self._steps.send(result)
        except StopIteration:
            return
        wait(self._resume)


def sleep(events, seconds):
    return partial(events.later, seconds)


class Milestone:
    """Something that happens once and has a result, such as the end of a round."""

    def __init__(self, events):
        self._events = events
        self._waiting = []
        self.time = None
        self.result = None

    def reach(self, result=None):
        """Resume the waiting scripts. Only the first call counts."""
        if self.time is not None:
            return
        self.time = self._events.now
        self.result = result
        for schedule in self._waiting:
            schedule()

    def wait(self, delay=0.0):
        """Return a wait that ends with the result, no earlier than `delay` seconds after the milestone."""

        def schedule(resume):
            if self.time is None:
                self._waiting.append(partial(schedule, resume))
            else:
                self._events.later(self.time + delay - self._events.now, partial(resume, self.result))

        return schedule
