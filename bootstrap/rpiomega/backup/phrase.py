"""The recovery phrase: twelve words that encode 128 random bits and a checksum, as in BIP 39.

See github.com/bitcoin/bips, bip-0039.
"""

from __future__ import annotations

import difflib

from mnemonic import Mnemonic

from rpiomega.errors import Refused

WORDS = 12
ENTROPY_BITS = 128
COMPARE_HINT = "compare it with the kit, word by word"


def generate() -> str:
    """Return a new recovery phrase, with spaces between the words."""
    return Mnemonic("english").generate(ENTROPY_BITS)


def parse(text: str) -> str:
    """Return a typed recovery phrase in lower case, with single spaces.

    :raises Refused: ``unknown_word``, ``word_count``, ``phrase_checksum``
    """
    mnemonic = Mnemonic("english")
    words = text.lower().split()
    for position, word in enumerate(words, 1):
        if word not in mnemonic.wordlist:
            similar = difflib.get_close_matches(word, mnemonic.wordlist, 1)
            hint = f"did you mean `{similar[0]}`?" if similar else COMPARE_HINT
            raise Refused("unknown_word", f"word {position} of the recovery phrase is not in the word list", hint)
    if len(words) != WORDS:
        raise Refused("word_count", f"the recovery phrase must have {WORDS} words, not {len(words)}", COMPARE_HINT)
    if not mnemonic.check(" ".join(words)):
        cause = "the checksum of the recovery phrase is wrong: a word is mistyped, or the order is wrong"
        raise Refused("phrase_checksum", cause, COMPARE_HINT)
    return " ".join(words)
