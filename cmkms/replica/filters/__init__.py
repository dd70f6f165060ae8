"""Best-effort checks that can hold or refuse a vote, but never admit one that the proof rule forbids."""
