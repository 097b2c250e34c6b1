.PHONY: test-upgrade

test-upgrade: dev ## upgrade a lab from each release, node by node, with guests running
	$(BIN)/python -m pytest --soak tests/upgrade $(ARGS)
