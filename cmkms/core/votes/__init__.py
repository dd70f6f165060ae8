"""The sign-bytes of votes and proposals, and their height/round/step (HRS). This package performs no I/O."""
