"""The control socket, through which operator commands reach the running replica of a home.

Only the owner of the home can connect. Every command that changes something uses it, whereas HTTP is read-only. A
request and its reply are one line of JSON each. `requests.py` and `replies.py` define the messages, and `compat.py`
adapts them to earlier releases.
"""
