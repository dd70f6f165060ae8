#!/usr/bin/env bash
# Release the current commit into the directory OUT: build it twice and compare, generate the SBOM, sign the artifacts with
# an SSH key, and tag the commit. Nothing is pushed. Without VERSION and KEY, this is a dry run that only builds.
# usage: release/make.sh PYTHON OUT [VERSION KEY], with PYTHON as for build.sh
set -euo pipefail
cd "$(dirname "$0")/.."

python=$1 out=$2 version=${3:-} key=${4:-}
current=$(release/version.sh)

fail() {
    printf 'release: %s\n' "$1" >&2
    exit 1
}

# The namespace prevents a signature from being reused for another purpose. Git uses the namespace "git".
sign() { ssh-keygen -q -Y sign -f "$key" -n cmkms "$1"; }

verify() { ssh-keygen -Y verify -f release/allowed_signers -I release -n cmkms -s "$1.sig" <"$1" >/dev/null 2>&1; }

# Print the changelog section with this name.
notes() { awk -v heading="## [$1]" '/^## / { ours = index($0, heading) == 1; next } ours' CHANGELOG.md; }

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

if [ -n "$version" ]; then
    [ -z "$(git status --porcelain)" ] || fail "the working tree has uncommitted changes; commit or stash them"
    [ "$version" = "$current" ] || fail "cmkms/__init__.py says $current, not $version; commit the new version first"
    [ -n "$(notes "$version")" ] || fail "CHANGELOG.md has no section [$version]; rename [Unreleased] and add the date"
    if git rev-parse -q --verify "refs/tags/v$version" >/dev/null; then fail "the tag v$version already exists"; fi
    [ -f "$key" ] || fail "no SSH key at '$key'; set KEY=~/.ssh/id_ed25519 or git config user.signingkey"
    # Try the key before the long build, since it may need a passphrase or not be an allowed signer.
    echo "$version" >"$work/trial"
    sign "$work/trial"
    verify "$work/trial" || fail "$key is not in release/allowed_signers; add it in a reviewed commit"
fi

echo "Building cmkms $current twice ..."
for build in one two; do release/build.sh "$python" "$work/$build"; done
diff -r "$work/one" "$work/two" || fail "two builds of the same commit differ"

cd "$work/one"
tar -xOf "cmkms-$current.tar.gz" "cmkms-$current/requirements.txt" |
    "$python" -m cyclonedx_py requirements --output-reproducible --output-file "cmkms-$current.cdx.json" -
cd - >/dev/null
notes "${version:-Unreleased}" >"$work/one/NOTES.md"
(cd "$work/one" && sha256sum -- *) >"$work/SHA256SUMS"
if [ -n "$version" ]; then sign "$work/SHA256SUMS"; fi
mkdir -p "$out"
cp "$work/one"/* "$work"/SHA256SUMS* "$out"
if [ -z "$version" ]; then
    echo "Built, but not signed, in $out: $(cd "$work/one" && echo *)"
    exit
fi

git -c gpg.format=ssh -c user.signingkey="$key" tag --sign --message "cmkms $version" "v$version"
cat <<END
cmkms $version is signed and tagged. Next steps:
  git push origin v$version
  publish a release for that tag, with $out/NOTES.md as its text and the other files in $out as its assets
END
