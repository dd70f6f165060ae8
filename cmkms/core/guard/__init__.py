"""The double-sign guard: the rules for accepting a vote (`decide.py`) and its durable record (`record_file.py`)."""
