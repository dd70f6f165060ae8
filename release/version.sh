#!/usr/bin/env bash
# Print the version for a build of the current commit. Unreleased commits get increasing numbers, so that install.sh can tell
# builds apart and install each into its own directory.
set -euo pipefail
cd "$(dirname "$0")/.."

version=$(git show HEAD:cmkms/__init__.py | sed -n 's/^__version__ = "\(.*\)"$/\1/p')
case $version in
*.dev*) version=${version%.dev*}.dev$(git rev-list --count HEAD)+g$(git rev-parse --short=8 HEAD) ;;
esac
echo "$version"
