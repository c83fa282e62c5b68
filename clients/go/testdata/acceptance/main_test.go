// Package acceptance runs the other packages' tests as a user would, and checks their outcomes and logs.
package acceptance

import (
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// binaries is the directory with the compiled tests of the other packages.
var binaries, _ = filepath.Abs("../bin")

func TestMain(m *testing.M) {
	build := command(".", nil, "go", "test", "-c", "-o", binaries+"/", "./cases", "./failover/...")
	if output, err := build.CombinedOutput(); err != nil {
		log.Fatalf("%v\n%s", err, output)
	}
	m.Run()
}

// command returns a command that runs in a directory of the module, with further variables.
func command(directory string, variables []string, name string, arguments ...string) *exec.Cmd {
	command := exec.Command(name, arguments...)
	command.Dir = filepath.Join("..", directory)
	command.Env = append(command.Environ(), variables...)
	return command
}

// testCase returns the command that runs one test of the package cases.
func testCase(name string, variables ...string) *exec.Cmd {
	return command("cases", variables, binaries+"/cases.test", "-test.v", "-test.run=^"+name+"$")
}

// expect runs a command, checks its exit status, and returns its output. That must contain each text, unless the text
// starts with "!", which negates it.
func expect(t *testing.T, command *exec.Cmd, status int, texts ...string) string {
	t.Helper()
	bytes, err := command.CombinedOutput()
	output := string(bytes)
	if command.ProcessState.ExitCode() != status {
		t.Fatalf("expected exit status %d, but got %v:\n%s", status, err, output)
	}
	for _, text := range append(texts, "!DATA RACE") {
		if part, isNegated := strings.CutPrefix(text, "!"); strings.Contains(output, part) == isNegated {
			t.Fatalf("the output does not satisfy %q:\n%s", text, output)
		}
	}
	return output
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o700); err != nil {
		t.Fatal(err)
	}
}
