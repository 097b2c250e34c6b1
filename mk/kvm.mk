.PHONY: test-kvm

test-kvm: dev ## run, migrate and fail over guests under nested KVM on emulated hosts: make test-kvm KEEP=1
	@tools/system-setup deb images
	KVORUM_HOST_TESTS=1 $(BIN)/python -m pytest --timeout 3600 -W 'ignore:Unverified HTTPS' -rP $(or $(ARGS),tests/kvm)
