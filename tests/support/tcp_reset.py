"""End a TCP connection with a reset instead of an orderly close."""

import socket
import struct


def reset_on_close(sock):
    """Make `close` send an RST, by setting `SO_LINGER` with a zero timeout."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
