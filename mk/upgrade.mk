.PHONY: test-upgrade

test-upgrade: dev ## upgrade a lab from each release, node by node, with guests running
	$(BIN)/python -m pytest --soak $(if $(findstring tests/upgrade,$(filter-out --%,$(ARGS))),,tests/upgrade) $(ARGS)
