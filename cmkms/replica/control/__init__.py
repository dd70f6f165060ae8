"""The control socket, a Unix socket through which operator commands reach a running replica.

Only root and the owner of the home directory can connect. Every command that modifies a running replica uses this
socket; the HTTP interface is read-only. Each request and each reply is one line of JSON. `requests.py` and `replies.py`
define the messages.
"""
