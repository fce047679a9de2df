#!/usr/bin/env bash
# Usage: test/generators/build.sh DIR [GENERATOR...]
#
# Generates each client with default options, and builds its program from testdata as DIR/clients/GENERATOR/run.
# It needs Go, a JDK, Maven, Python's venv module and npm, and downloads the versions named here and in
# testdata/requirements.txt.
set -euo pipefail

openapi_generator=7.27.0
dependency_plugin=org.apache.maven.plugins:maven-dependency-plugin:3.11.0
oapi_codegen=v2.9.0
oapi_runtime=v1.11.1
typescript=7.1.2

here=$(cd "$(dirname "$0")" && pwd)
spec=$here/../../docs/reference/openapi.yaml
programs=$here/testdata
mkdir -p "${1:?usage: build.sh DIR [GENERATOR...]}"
dir=$(cd "$1" && pwd)
shift

GO=${GO:-go}
export GOWORK=off
export JAVA_TOOL_OPTIONS="${JAVA_TOOL_OPTIONS:-} -XX:TieredStopAtLevel=1 -XX:+UseSerialGC" # every run is short

# generate LANGUAGE runs openapi-generator, which writes to ./client.
generate() {
    local jar=$dir/openapi-generator-cli-$openapi_generator.jar
    [ -e "$jar" ] || mvn --batch-mode --quiet "$dependency_plugin:copy" -DoutputDirectory="$dir" \
        -Dartifact="org.openapitools:openapi-generator-cli:$openapi_generator"
    java -jar "$jar" generate --input-spec "$spec" --generator-name "$1" --output client
}

install_python_packages() {
    [ -x "$dir/venv/bin/pip" ] || python3 -m venv "$dir/venv"
    "$dir/venv/bin/pip" install --quiet --disable-pip-version-check --requirement "$programs/requirements.txt"
}

# write_run COMMAND... creates a script that runs the command, followed by its own arguments.
write_run() {
    printf '#!/usr/bin/env bash\nexec %s"$@"\n' "$(printf '%q ' "$@")" >run
    chmod +x run
}

build_java() {
    generate java
    cp "$programs/Use.java" client/src/main/java
    mvn --batch-mode --quiet --file client/pom.xml compile "$dependency_plugin:copy-dependencies" -DincludeScope=runtime
    write_run java -cp "$PWD/client/target/classes:$PWD/client/target/dependency/*" Use
}

build_python() {
    install_python_packages
    generate python
    write_run env PYTHONPATH="$PWD/client" "$dir/venv/bin/python" "$programs/use_openapi_generator.py"
}

build_typescript-fetch() {
    generate typescript-fetch
    cp "$programs/use.ts" .
    echo '{"private": true}' >package.json
    npm install --ignore-scripts --no-audit --no-fund "typescript@$typescript"
    node_modules/.bin/tsc --strict --target es2022 --module commonjs --outDir dist use.ts
    write_run node "$PWD/dist/use.js"
}

build_go() {
    generate go
    mkdir client/use
    cp "$programs/go/main.go" client/use
    "$GO" -C client build -buildvcs=false -o ../run ./use
}

build_openapi-python-client() {
    install_python_packages
    PATH=$dir/venv/bin:$PATH openapi-python-client generate --path "$spec" --fail-on-warning
    write_run env PYTHONPATH="$PWD/dengine-client" "$dir/venv/bin/python" "$programs/use_openapi_python_client.py"
}

build_oapi-codegen() {
    "$GO" run "github.com/oapi-codegen/oapi-codegen/v2/cmd/oapi-codegen@$oapi_codegen" \
        -generate types,client -package main -o client.go "$spec"
    cp "$programs/oapi-codegen/main.go" .
    "$GO" mod init use
    "$GO" get "github.com/oapi-codegen/runtime@$oapi_runtime"
    "$GO" build -buildvcs=false -o run .
}

[ $# -gt 0 ] || set -- java python typescript-fetch go openapi-python-client oapi-codegen
rm -rf "$dir/clients"
for name; do
    declare -F "build_$name" >/dev/null || { echo "unknown generator $name; see $0" >&2; exit 2; }
    echo "Building the $name client."
    mkdir -p "$dir/clients/$name"
    cd "$dir/clients/$name"

    # Show the output only if the build fails.
    (trap 'tail -n 50 log >&3' EXIT; "build_$name" >log 2>&1; trap - EXIT) 3>&2
done
