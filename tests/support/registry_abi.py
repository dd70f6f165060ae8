"""ABI-encode responses from the key servers' registry contract."""


def word(number):
    return number.to_bytes(32)


def abi(operators):
    """Encode `(uint256, string, bytes32)[]` as Solidity does."""
    entries = []
    for number, url, key in operators:
        text = url.encode()
        padded = text.ljust(-(-len(text) // 32) * 32, b"\0")
        entries.append(word(number) + word(96) + key + word(len(text)) + padded)
    offsets = b""
    at = 32 * len(entries)
    for entry in entries:
        offsets = offsets + word(at)
        at = at + len(entry)
    return word(32) + word(len(entries)) + offsets + b"".join(entries)
