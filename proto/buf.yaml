version: v2
lint:
  use:
    - STANDARD
# `make check` compares with each release (tools/proto-breaking).
breaking:
  use:
    - PACKAGE
