#!/usr/bin/env bash
# documents.sh DIRECTORY copies the package's documentation into DIRECTORY: the README, the OpenAPI
# description, the monitoring and keepalived files, and every file that they link to, directly or through other pages.
# Each file keeps its path in the repository, so that the links between them still work.
set -euo pipefail
mkdir -p "$1"
destination=$(realpath "$1")
cd "$(dirname "$0")/../.."

# copy copies a file or a directory, and then the targets of its relative links.
copy() {
	local path=$1 target
	if [ -d "$path" ]; then
		for target in "$path"/*; do
			# Ignored files, such as local chaos results, would make the package irreproducible.
			if [ -e .git ] && git check-ignore -q "$target"; then continue; fi
			copy "$target"
		done
		return
	fi
	[ ! -e "$destination/$path" ] || return 0
	install -D -m 644 "$path" "$destination/$path"
	[[ $path == *.md ]] || return 0
	# shellcheck disable=SC2013 # link targets contain no spaces
	for target in $(grep -oP '(\]\(|src=")\K[^)#:"]+(?=[)#"])' "$path"); do
		copy "$(realpath --no-symlinks --relative-to=. "$(dirname "$path")/$target")"
	done
}

for path in README.md docs/reference/openapi.yaml deploy/{prometheus.yml,alerts.yml,dashboard.json,keepalived.conf}; do
	copy "$path"
done
