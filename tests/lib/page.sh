# shellcheck shell=dash
# For tests of the web page. Source it after test.sh: it skips the script if the page or the browser is missing.
[ -e build/page/index.html ] && [ -d programs/page/node_modules/playwright-core ] ||
    skip_all "the web page" "it isn't built (make page, which needs npm)"
command -v chromium >/dev/null || command -v chromium-browser >/dev/null || command -v google-chrome >/dev/null ||
    skip_all "the web page" "there is no Chromium (scripts/setup check installs it)"
node -e 'process.exit(parseInt(process.versions.node) >= 20 ? 0 : 1)' ||
    skip_all "the web page" "its tests need Node.js 20, which is newer than Debian 12's"
