"""The process harness: port reservation, and reading the status of a replica that is being killed."""

import socket
import threading

import pytest

from judge.signer_process import CmkmsProcess, free_port


def test_reserved_port_is_not_handed_out_twice():
    port = free_port()
    with socket.socket() as other, pytest.raises(OSError, match="in use"):
        other.bind(("127.0.0.1", port))


@pytest.mark.parametrize("sent", [b"", b'{"id": '], ids=["no body", "half a body"])
def test_truncated_status_response_counts_as_no_response(sent, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        replica = CmkmsProcess(tmp_path, "chain-1", [])
        replica.http_addr = f"127.0.0.1:{listener.getsockname()[1]}"

        def answer():
            with listener.accept()[0] as connection:
                connection.recv(65536)
                connection.sendall(b"HTTP/1.1 200 OK\r\ncontent-length: 700\r\n\r\n" + sent)

        dying = threading.Thread(target=answer)
        dying.start()
        assert replica.status() is None
        dying.join()
