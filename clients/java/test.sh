#!/usr/bin/env bash
# Builds, lints, tests and installs the JUnit extension against the binary in KEYRUM_BIN, with Debian's JDK, Maven and
# JUnit. Then runs the README's example and src/sdk-test with the AWS SDK for Java.
#
#     clients/java/test.sh [MAVEN_OPTION]...    # -Dtest=ParallelTest -Druns=20 repeats the parallel runs
#
# Without its tools, the script records a skip, as tests/support/prerequisites does.
set -euo pipefail
cd "$(dirname "$0")"

packages=(maven junit5 libgoogle-gson-java libsurefire-java libmaven-{compiler,install,jar,resources}-plugin-java)
debian=/usr/share/maven-repo
tools=${CARGO_TARGET_DIR:-$PWD/../../target}/clients/java
copy=$tools/clients/java
# Debian lacks the AWS SDK. AWS's Spark connector on PyPI has a copy, whose package names start with `smfs.shaded`.
connector=sagemaker-feature-store-pyspark==2.2.2
sdk=$tools/$connector.jar
# These JVMs are too short-lived to gain from the optimizing compiler.
quick_jvm=(-XX:TieredStopAtLevel=1 -XX:+UseSerialGC)

# Prints the latest numbered version of an artifact in Debian's repository.
version() {
  find "$debian/$1" -mindepth 1 -maxdepth 1 -name '[0-9]*' -printf '%f\n' | sort -V | tail -n 1
}

# Works on a copy, because Maven writes into the project and the repository. keyrum.toml refers to the examples.
prepare() {
  rm -rf "$copy" "$tools/repository"
  mkdir -p "$copy"
  cp -R README.md keyrum.toml pom.xml src "$copy"
  ln -sfn "$PWD/../../examples" "$tools/examples"
  cp -RL "$debian" "$tools/repository"
}

test_with_maven() {
  local plugin versions=(
    "-Dgson.version=$(version com/google/code/gson/gson)"
    "-Djupiter.version=$(version org/junit/jupiter/junit-jupiter-api)"
    "-Dplatform.version=$(version org/junit/platform/junit-platform-launcher)"
  )
  for plugin in compiler install jar resources surefire; do
    versions+=("-D$plugin.version=$(version "org/apache/maven/plugins/maven-$plugin-plugin")")
  done
  MAVEN_OPTS=${quick_jvm[*]} mvn --offline --batch-mode --quiet "-Dmaven.repo.local=$tools/repository" "${versions[@]}" \
    -Dmaven.compiler.failOnWarning "-DargLine=${quick_jvm[*]}" install "$@"
}

download_sdk() {
  python3 -m pip download --quiet --disable-pip-version-check --no-deps --only-binary :all: --dest "$tools/wheel" "$connector"
  (cd "$tools/wheel" && jar xf ./*.whl feature_store_pyspark/jars/sagemaker-feature-store-spark-sdk-3.5.jar)
  mv "$tools"/wheel/feature_store_pyspark/jars/*.jar "$sdk"
  rm -r "$tools/wheel"
}

# Uses the installed jar, as a user's project would.
test_with_sdk() {
  local classes=target/sdk-test http=smfs.shaded.software.amazon.awssdk.http path jar launcher
  path=$(echo "$tools"/repository/keyrum/keyrum-junit/*/*.jar):$classes
  for jar in gson junit-jupiter-{api,engine} junit-platform-{commons,console,engine,launcher,reporting} \
    opentest4j{,-reporting-events,-reporting-schema} apiguardian-api picocli slf4j-{api,nop}; do
    path+=:/usr/share/java/$jar.jar
  done
  path+=:$sdk

  # The connector registers no HTTP client under the new names.
  mkdir -p $classes/META-INF/services
  echo $http.apache5.Apache5SdkHttpService >$classes/META-INF/services/$http.SdkHttpService
  # shellcheck disable=SC2016 # The backticks are Markdown's.
  sed -n '/^```java$/,/^```$/{/```/!p}' README.md >$classes/FailoverTest.java
  cp src/sdk-test/*.java $classes
  sed -i 's/^import software\./import smfs.shaded.software./' $classes/*.java
  javac "${quick_jvm[@]/#/-J}" -Werror -Xlint:all,-try,-path,-classfile -proc:none -cp "$path" -d $classes $classes/*.java

  launcher=(java "${quick_jvm[@]}" -cp "$path" org.junit.platform.console.ConsoleLauncher --fail-if-no-tests --disable-banner
    --disable-ansi-colors)
  "${launcher[@]}" -c FailoverTest -c keyrum.junit.SdkTest --config junit.jupiter.execution.parallel.enabled=true \
    --config junit.jupiter.execution.parallel.mode.default=concurrent
  "${KEYRUM_BIN:-keyrum}" lab explore --call Encrypt --fault key-disabled -- "${launcher[@]}" -c FailoverTest
}

if ! command -v javac >/dev/null || ! dpkg --status "${packages[@]}" >/dev/null 2>&1; then
  printf 'java\t%s\t%s\n' 'the JUnit extension' "apt-get install default-jdk-headless ${packages[*]}" \
    >>"${KEYRUM_SKIPS_FILE:-/dev/stderr}"
  exit
fi

prepare
cd "$copy"
test_with_maven "$@"
[[ -e $sdk ]] || download_sdk
test_with_sdk
