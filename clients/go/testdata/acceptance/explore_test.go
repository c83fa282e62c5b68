package acceptance

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

// Catches a failure that the explorer accepts without evidence, and evidence that does not reach it.
func TestVerdicts(t *testing.T) {
	for _, row := range []struct {
		test, fault string
		status      int
		text        string
	}{
		{"TestMust", "key-disabled", 0, " safe "},
		{"TestMust", "outage-refused --check true", 0, " no failover "},
		{"TestMust", "throttle", 1, " FAIL 1 "},
		{"TestMustWithDeadline", "silence", 0, " safe "},
		{"TestMustWithFlags", "key-disabled", 0, "eu-west-1/Encrypt"},
		{"TestMustWithWrappedCause", "key-disabled", 0, " safe "},
		{"TestMustInSubtests", "key-disabled", 0, " safe "},
		{"TestMayFail", "key-disabled", 0, " safe "},
		{"TestSave", "key-disabled", 0, " safe "},
		{"TestMustWithoutCause", "key-disabled", 1, " unclear "},
		{"TestFatal", "key-disabled", 1, "`k.Must(err)`"},
		{"TestErrorBeforeMust", "key-disabled", 1, " unclear "},
		{"TestErrorAfterMust", "key-disabled", 1, " unclear "},
		{"TestPanicAfterMust", "key-disabled", 1, " unclear "},
		{"TestIgnoredError", "key-disabled", 1, " HARM 1 "},
		{"TestCallsInSubtest", "key-disabled", 1, "cannot be told from its parent's"},
		{"TestOnlySetup", "key-disabled", 1, "made no KMS call"},
		{"TestMust", "no-such-fault", 1, "invalid value"},
	} {
		t.Run(row.test+"/"+row.fault, func(t *testing.T) {
			expect(t, testCase(row.test, "KEYRUM_EXPLORE=--fault "+row.fault), row.status, row.text)
		})
	}
}

// Catches a missed fallback to plaintext, and a replay command that needs the test binary which `go test` has deleted.
func TestAFindingCanBeReplayed(t *testing.T) {
	variables := []string{"ORDERS_DEFECT=plaintext", "PATH=" + filepath.Dir(os.Getenv("KEYRUM_BIN")) + ":" + os.Getenv("PATH")}
	explore := command(".", append(variables, "KEYRUM_EXPLORE=1"), "go", "test", "-run=^TestSave$", "./cases")
	output := expect(t, explore, 1, " HARM ", "the file has plaintext")

	replay := regexp.MustCompile(`Replay: (.*)`).FindStringSubmatch(output)[1]
	expect(t, command(".", variables, "sh", "-c", replay), 1, "1 case at 1 distinct call: 1 HARM", "the file has plaintext")
}

// Catches parallel tests that reset the explorer's only cluster under each other, and a case that Go takes from its cache.
func TestAWholeSuiteIsExplored(t *testing.T) {
	explore := command(".", nil, os.Getenv("KEYRUM_BIN"), "lab", "explore", "--fault=key-disabled", "--",
		"go", "test", "-parallel=2", "-run=^(TestMust|TestMayFail)$", "./cases")
	expect(t, explore, 0, " safe ", "!not reached")
}
