.PHONY: reference guest-options bench-guests

guest-options: reference
reference: $(STAMP)/dev ## regenerate the reference pages of options and commands
	$(BIN)/python tools/option-reference
	$(BIN)/python tools/command-reference

bench-guests: $(STAMP)/dev ## VM start, snapshots and clones against libvirt: make bench-guests ARGS="--guests 20"
	$(BIN)/python -m bench.guests $(ARGS)
