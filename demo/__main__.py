"""Entry point of `python -m demo`, which handles interrupts cleanly even while it is still importing."""

import signal
import sys

from demo.interrupts import EXIT_INTERRUPTED, SIGNALS

if __name__ == "__main__":
    for number in SIGNALS:
        signal.signal(number, signal.default_int_handler)
    try:
        from demo.command import main

        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(EXIT_INTERRUPTED)
