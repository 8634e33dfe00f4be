"""Reads text as producers write it."""

import codecs


def decode(data: bytes) -> str:
    """UTF-8 or UTF-16, with or without a byte order mark."""
    # JSON starts with an ASCII character, so a zero among the first two bytes gives UTF-16 away.
    if data.startswith(codecs.BOM_UTF16_LE) or data[1:2] == b"\0":
        text = codecs.utf_16_le_decode(data, "strict", True)[0]
    elif data.startswith((codecs.BOM_UTF16_BE, b"\0")):
        text = codecs.utf_16_be_decode(data, "strict", True)[0]
    else:
        text = data.decode()
    return text.removeprefix("\ufeff")
