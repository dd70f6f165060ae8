#!/usr/bin/env bash
# Check that the current commit can be released under TAG. This takes a moment, so it runs before the tests and the build.
# usage: release/check.sh TAG
set -euo pipefail
cd "$(dirname "$0")/.."

tag=$1 version=${1#v}

fail() {
    printf 'release: %s\n' "$1" >&2
    exit 1
}

[[ $tag =~ ^v[0-9]+\.[0-9]+\.[0-9]+((a|b|rc)[0-9]+)?$ ]] || fail "$tag is not a release tag; use the form v0.1.0 or v0.1.0rc1"
[ -z "$(git status --porcelain)" ] || fail "the working tree has uncommitted changes; commit or stash them"
if tagged=$(git rev-parse -q --verify "refs/tags/$tag^{commit}") && [ "$tagged" != "$(git rev-parse HEAD)" ]; then
    fail "the tag $tag already exists on another commit; check it out, or choose a new version"
fi
current=$(release/version.py)
[ "$version" = "$current" ] || fail "cmkms/__init__.py says $current, not $version; commit the new version first"
release/notes.sh "$version" >/dev/null || fail "CHANGELOG.md has no section [$version]; rename [Unreleased] and add the date"
release/proof.py || fail "the published results do not describe this code; run make results"
