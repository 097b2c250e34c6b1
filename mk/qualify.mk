# See docs/internals/qualification.md.
.PHONY: qualify qualify-status

qualify: dev ## run the slow suites that are due, and record the results: make qualify MINUTES=120 ONLY="kvm-*"
	@exec $(BIN)/python -m tools.qualify run --only="$(ONLY)" $(if $(MINUTES),--minutes="$(MINUTES)")

qualify-status: ## show which pieces of make qualify failed or are behind the code
	@$(PYTHON) -m tools.qualify status --only="$(ONLY)"
