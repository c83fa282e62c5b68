package acceptance

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Catches `ok (cached)` after a change to something that only the cluster reads. The files are outside the module, where
// Go ignores them unless their paths have the form that the package uses.
func TestAChangedDeploymentIsNotCached(t *testing.T) {
	// Go stores no result that depends on a file of the last few seconds, which would hide the defect.
	age := time.Hour
	edit := func(path, text string) {
		writeFile(t, path, text)
		age -= time.Minute
		if err := os.Chtimes(path, time.Time{}, time.Now().Add(-age)); err != nil {
			t.Fatal(err)
		}
	}
	state, err := os.ReadFile("../../keys.tfstate")
	if err != nil {
		t.Fatal(err)
	}

	directory := t.TempDir()
	projectFile, stateFile := filepath.Join(directory, "keyrum.toml"), filepath.Join(directory, "keys.tfstate")
	binary, wrapper := filepath.Join(directory, "keyrum"), "#!/bin/sh\nexec '"+os.Getenv("KEYRUM_BIN")+"' \"$@\"\n"
	edit(projectFile, `seed_files = ["keys.tfstate"]`)
	edit(stateFile, string(state))
	edit(binary, wrapper)
	variables := []string{"KEYRUM_PROJECT=" + projectFile, "KEYRUM_BIN=" + binary}
	run := func(status int, text string, more ...string) {
		t.Helper()
		expect(t, command(".", append(more, variables...), "go", "test", "./cached"), status, text)
	}
	const noRole = "The role app does not exist"

	run(0, "!(cached)")
	run(0, "(cached)")
	edit(stateFile, strings.NewReplacer("role/app", "role/web", `"app"`, `"web"`).Replace(string(state)))
	run(1, noRole)

	edit(stateFile, string(state))
	run(0, "!(cached)")
	run(0, "(cached)")
	edit(projectFile, "")
	run(1, noRole)

	edit(projectFile, `seed_files = ["keys.tfstate"]`)
	run(0, "!(cached)")
	run(1, "absent.yaml", "KEYRUM_SEED_FILE=absent.yaml")
	edit(binary, wrapper+"\n")
	run(0, "!(cached)")

	// A new project file hides the one above the module.
	variables = nil
	run(0, "ok")
	run(0, "(cached)")
	edit("../keyrum.toml", "")
	defer os.Remove("../keyrum.toml")
	run(1, noRole)
}
