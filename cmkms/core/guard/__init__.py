"""One guard: what it accepts (`decide.py`), and the file that has each vote first (`record_file.py`)."""
