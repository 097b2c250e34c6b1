.PHONY: bench-incus bench-scale bench-cluster

bench-scale: $(STAMP)/dev ## CPU time with 500 and 5,000 guests (6 minutes): make bench-scale ARGS="--only edit lists"
	$(BIN)/python -m bench.scale $(ARGS)

bench-cluster: $(STAMP)/dev ## form 30 nodes, measure idle CPU time and fail over: make bench-cluster ARGS="--nodes 10"
	$(BIN)/python -m bench.large_cluster $(ARGS)

bench-incus: $(STAMP)/dev ## a container's life and the daemons' memory, against Incus (4 minutes): make bench-incus ARGS="--rounds 5"
	$(BIN)/python -m bench.incus "$$(tools/unpack-incus)" $(ARGS)
