"""Well-formed SSH public keys, without a private half."""

import base64
import hashlib


def public_key(comment):
    """Return the line of a .pub file. The key is derived from the comment."""
    data = b"\0\0\0\x0bssh-ed25519\0\0\0\x20" + hashlib.sha256(comment.encode()).digest()
    return f"ssh-ed25519 {base64.b64encode(data).decode()} {comment}"
