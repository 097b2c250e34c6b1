# The web UI: sources in web/, built files in gateway/static/.
.PHONY: web check-web test-web tour-web bench-web clean-web

WEB_MODULES := web/node_modules/.package-lock.json
# Directories are included so that deleting a file also causes a rebuild.
WEB_SOURCES := $(shell find web/src ! -name openapi.d.ts) $(shell find docs) mkdocs.yml $(wildcard web/*.html web/*.ts web/locales/*.po web/manual/*.*) kvorum/config/os_presets.json

demo test soak: web
check: check-web
clean: clean-web

web: gateway/static/index.html ## build the web UI

check-web: $(STAMP)/dev $(WEB_MODULES) ## lint the web UI and type-check it against the OpenAPI document
	$(BIN)/python tools/openapi-document >web/openapi.json
	cd web && npm run --silent types && npm run --silent check

test-web: $(STAMP)/dev web ## test the web UI in Chromium against a lab
	$(BIN)/python -m pytest tests/web $(ARGS)

tour-web: $(STAMP)/dev web ## check every page and dialog at three widths, and save screenshots to build/tour/
	$(BIN)/python -m pytest --soak tests/web/test_tour.py

bench-web: $(STAMP)/dev web ## measure the web UI's size, and its speed with 5,000 guests
	$(BIN)/python -m bench.web $(ARGS)

clean-web:
	rm -rf gateway/static web/node_modules web/openapi.json web/src/api/openapi.d.ts web/*.tsbuildinfo

gateway/static/index.html: $(WEB_MODULES) $(WEB_SOURCES) | $(STAMP)/packages
	cd web && npm run --silent build -- --logLevel warn
	$(BIN)/python -m mkdocs build || { rm $@; exit 1; }

$(WEB_MODULES): web/package-lock.json | $(STAMP)/system
	cd web && npm ci --loglevel=error
