"""A DNS client that returns a response as JSON."""

import socket
import struct

from shared import TIMEOUT, Json

PORT = 8600
TYPES = {"A": 1, "NS": 2, "CNAME": 5, "SOA": 6, "PTR": 12, "MX": 15, "TXT": 16, "AAAA": 28, "SRV": 33, "ANY": 255}
TYPE_NAMES = {number: name for name, number in TYPES.items()}
EDNS = b"\0" + struct.pack(">HHIH", 41, 4096, 0, 0)


def ask(address: str, name: str, kind: str, transport: str) -> tuple[int, Json]:
    """Returns the response code, and the flags and records. `transport` is "udp", "edns" or "tcp"."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    has_edns = transport == "edns"
    query = struct.pack(">6H", 1, 0x100, 1, 0, 0, has_edns) + labels + struct.pack(">BHH", 0, TYPES[kind], 1)
    with socket.socket(type=socket.SOCK_STREAM if transport == "tcp" else socket.SOCK_DGRAM) as connection:
        connection.settimeout(TIMEOUT)
        connection.connect((address, PORT))
        if transport != "tcp":
            connection.send(query + (EDNS if has_edns else b""))
            return parse(connection.recv(65535))
        connection.sendall(struct.pack(">H", len(query)) + query)
        with connection.makefile("rb") as reader:
            return parse(reader.read(int.from_bytes(reader.read(2), "big")))


def parse(message: bytes) -> tuple[int, Json]:
    _, flags, questions, *counts = struct.unpack_from(">6H", message)
    offset = 12
    for _ in range(questions):
        offset = read_name(message, offset)[1] + 4
    content: Json = {"flags": hex(flags & ~0xF)}
    for section, count in zip(("answer", "authority", "additional"), counts):
        content[section] = []
        for _ in range(count):
            name, offset = read_name(message, offset)
            number, _, ttl, length = struct.unpack_from(">HHIH", message, offset)
            offset += 10
            kind = TYPE_NAMES.get(number, str(number))
            content[section].append(f"{name} {ttl} {kind} {read_data(message, offset, length, kind)}")
            offset += length
    return flags & 0xF, content


def read_name(message: bytes, offset: int) -> tuple[str, int]:
    """Returns a name and the offset after it."""
    length = message[offset]
    if length == 0:
        return "", offset + 1
    if length >= 0xC0:
        return read_name(message, (length & 0x3F) << 8 | message[offset + 1])[0], offset + 2
    rest, end = read_name(message, offset + 1 + length)
    return f"{message[offset + 1 : offset + 1 + length].decode()}.{rest}", end


def read_data(message: bytes, offset: int, length: int, kind: str) -> str:
    data = message[offset : offset + length]
    if kind in ("A", "AAAA"):
        return socket.inet_ntop(socket.AF_INET if kind == "A" else socket.AF_INET6, data)
    if kind in ("NS", "CNAME", "PTR"):
        return read_name(message, offset)[0]
    if kind == "SRV":
        return f"{struct.unpack_from('>3H', data)} {read_name(message, offset + 6)[0]}"
    if kind == "SOA":
        server, offset = read_name(message, offset)
        mailbox, offset = read_name(message, offset)
        # The serial number, which precedes the four intervals, is a time.
        return f"{server} {mailbox} {struct.unpack_from('>4I', message, offset + 4)}"
    return repr(data)
