"""Keeps these tests out of `make test`, because they need programs that are built by hand."""

import os

collect_ignore_glob = [] if os.environ.get("KVORUM_TERRAFORM_TESTS") else ["test_*.py"]
