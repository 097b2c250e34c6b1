"""Qualify the checkout that contains this package."""

import sys
from pathlib import Path

from tools.qualify.driver import Driver
from tools.qualify.pieces import PIECES

if __name__ == "__main__":
    sys.exit(Driver(Path(__file__).resolve().parents[2], PIECES).main(sys.argv[1:]))
