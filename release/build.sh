#!/usr/bin/env bash
# Build the release artifacts for the current commit into the directory OUT. The build is reproducible.
# usage: release/build.sh PYTHON OUT, where PYTHON is the absolute path of a Python with requirements/dev.txt installed
#        release/build.sh PYTHON OUT --unpacked, to build only the archive's contents, which takes requirements/build.txt
set -Eeuo pipefail
trap 'echo "release/build.sh: line $LINENO failed (exit code $?) and nothing was built; run the same command again" >&2' ERR
umask 022
cd "$(dirname "$0")/.."

python=$1 out=$2 form=${3:-}
python_version=3.15
# Narrowing this gives a smaller archive that builds faster, for hosts whose architecture is known.
processors=${PROCESSORS:-x86_64 aarch64}
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH PYTHONHASHSEED=0

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# A clone leaves out uncommitted changes, and has the history from which the version is derived.
git -c advice.detachedHead=false clone --quiet . "$work/source"
version=$("$python" "$work/source/release/version.py")
archive=$work/cmkms-$version
mkdir -p "$archive/wheels"

pip() { "$python" -m pip --quiet --disable-pip-version-check "$@"; }

# Print the lock's entry for pysyncobj or, with "!", all of the other entries.
entries() { awk "/^[^ #]/ { ours = /^pysyncobj==/ } $1 ours" "$work/source/requirements/runtime.txt"; }

# Print the entries to download for an architecture. pip would evaluate their markers for this machine instead.
entries_for() {
    entries ! | awk -v excluded="platform_machine != '$1'" '
        /^[^ #]/ { wanted = !index($0, excluded); sub(/ ; platform_machine != [^ ]+/, "") }
        wanted'
}

# Third-party wheels take minutes to download, so they are cached until the lock changes.
entries ! >"$work/fetched.txt"
fetched=${CMKMS_TEST_CACHE:-.cache}/wheels-$(echo "$python_version $processors" | cat - "$work/fetched.txt" | sha256sum | cut -c -16)
if [ ! -d "$fetched" ]; then
    echo "Downloading the locked packages for each architecture (first build only) ..."
    for processor in $processors; do
        entries_for "$processor" >"$work/$processor.txt"
        pip download --no-deps --require-hashes --only-binary :all: --python-version $python_version \
            --platform "manylinux_2_28_$processor" --platform "manylinux2014_$processor" \
            --dest "$work/fetched" -r "$work/$processor.txt"
    done
    mkdir -p "$(dirname "$fetched")"
    cp -r "$work/fetched" "$fetched.$$"
    # A concurrent build may have filled the cache first.
    mv -T "$fetched.$$" "$fetched" 2>/dev/null || rm -rf "$fetched.$$"
fi
cp "$fetched"/*.whl "$archive/wheels"
(cd "$archive/wheels" && sha256sum -- *.whl) | while read -r sum wheel; do
    grep -q -- "--hash=sha256:$sum" "$work/fetched.txt" || { echo "$fetched/$wheel is not in the lock" >&2 && exit 1; }
done

# Build two wheels here: our own, and one from pysyncobj's audited source, since it publishes none.
entries '' >"$work/built.txt"
pip wheel --no-cache-dir --no-deps --require-hashes --no-binary pysyncobj --no-build-isolation \
    --wheel-dir "$archive/wheels" -r "$work/built.txt"
(cd "$work/source" && "$python" -m hatchling build --target wheel --directory "$archive/wheels" 2>/dev/null)

# Write the requirements file that pip installs from the archive, with the hash of every wheel.
(cd "$archive/wheels" && sha256sum -- *.whl) | awk -F '[ -]+' '
    $2 != last { printf "%s%s==%s", (last ? "\n" : ""), $2, $3; last = $2 }
    { printf " \\\n    --hash=sha256:%s", $1 }
    END { print "" }' >"$archive/requirements.txt"
# Carry over the markers with which the lock omits a library on one architecture. Wheels spell "-" in a name as "_".
sed -nE 's/^([^ ]+)==[^ ]+ (; platform_machine != [^ ]+).*/\1 \2/p' "$work/fetched.txt" | while read -r name marker; do
    sed -i -E "s/^${name//-/_}==[^ ]+/& $marker/" "$archive/requirements.txt"
done
cp -r "$work/source"/{release/install.sh,configs,docs,README.md,LICENSE} "$archive"
if [ "$form" = --unpacked ]; then
    mv -T "$archive" "$out"
    exit
fi

for processor in $processors; do
    "$python" -m uv pip install --quiet --dry-run --no-config --no-index --find-links "$archive/wheels" \
        --require-hashes --target "$work/target" --python-version $python_version \
        --python-platform "$processor-manylinux_2_28" -r "$archive/requirements.txt"
done

# The Debian package has the same contents as the archive in a different layout, and also runs install.sh.
package=$work/package
install -d "$package/DEBIAN" "$package/lib/systemd/system" "$package/usr/bin" "$package/usr/share/doc/cmkms"
cp -r "$archive" "$package/usr/share/cmkms"
mv "$package/usr/share/cmkms/configs/"{cmkms,cmkms-relay,kms-server}.service "$package/lib/systemd/system"
mv "$package/usr/share/cmkms/LICENSE" "$package/usr/share/doc/cmkms/copyright"
ln -s /opt/cmkms/bin/cmkms "$package/usr/bin/cmkms"
cp "$work/source/release/debian"/* "$package/DEBIAN"
# Pre-releases must sort before the release, so 0.1.0.dev7 and 0.1.0rc1 become 0.1.0~dev7 and 0.1.0~rc1.
debian_version=$(sed -E 's/\.?(a|b|rc|dev)([0-9]+)/~\1\2/' <<<"$version")
# Count only files, because the size of a directory depends on the file system.
size=$(find "$package/usr" -type f -printf '%s\n' | awk '{ bytes += $1 } END { print int(bytes / 1024) }')
control=$(<"$work/source/release/debian/control")
control=${control/@VERSION@/"$debian_version"}
control=${control/@SIZE@/"$size"}
# The maintainer is the author of the release commit.
control=${control/@MAINTAINER@/"$(git log -1 --format='%aN <%aE>')"}
echo "$control" >"$package/DEBIAN/control"

# Move the files into OUT only once they are complete.
mkdir "$work/done"
cp "$archive/wheels/cmkms-$version-py3-none-any.whl" "$work/done"
# The file name avoids the "~" of the Debian version, because GitHub renames such assets and SHA256SUMS would not match.
dpkg-deb --root-owner-group -Znone --build "$package" "$work/done/cmkms_${version}_all.deb" >/dev/null
tar --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -C "$work" -c "cmkms-$version" |
    gzip -1n >"$work/done/cmkms-$version.tar.gz"
mkdir -p "$out"
mv "$work/done"/* "$out"
