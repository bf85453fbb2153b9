# The web page. Only these goals and `make deb` need npm: without a built page, ferryd serves the API and a short notice.

page: programs/page/node_modules/.package-lock.json
	@cd programs/page && node build.mjs ../../$(BUILD_ROOT)/page

# For `make test`, which must also work where npm or its packages are missing. The tests of the page then say so.
page-if-possible:
	@if command -v npm >/dev/null; then $(MAKE) --no-print-directory page || echo "cannot build the web UI, so its tests will be skipped"; \
	else echo "npm isn't installed, so the web UI and its tests will be skipped"; fi

programs/page/node_modules/.package-lock.json: programs/page/package-lock.json
	@command -v npm >/dev/null || { echo "make page: npm not found. To install it on Debian, run: apt-get install npm" >&2; exit 1; }
	@cd programs/page && npm ci --loglevel=error --no-audit --no-fund >/dev/null
.PHONY: page page-if-possible
