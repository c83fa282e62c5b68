package keyrumtest

import (
	"flag"
	"os"
	"os/exec"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
)

// inconclusiveStatus is the exit status of an exploration that has neither passed nor found a problem.
const inconclusiveStatus = 3

// sharedFlags are the flags of "keyrum dev" that the explorer must get itself, because they replace its defaults.
var sharedFlags = strings.Fields(`--project --no-project --regions --seed-file --seed-parameter --identities --account
	--enforce-iam --load-organization --propagation-delay --propagation-affects-writes --hold-transient
	--attestation-root --client-context --request-quotas --require-waits --nodes --forward`)

// replayLine matches a replay command, up to the command that the explorer has run.
var replayLine = regexp.MustCompile(`(?m)^(  Replay: )(keyrum lab explore .* --fault \S+ -- ).*$`)

// exploreIfRequested runs the explorer on this test of this binary, which is much faster than on "go test".
func (c *Cluster) exploreIfRequested() {
	c.t.Helper()
	flags := os.Getenv("KEYRUM_EXPLORE")
	_, isTest := c.t.(*testing.T)
	if flags == "" || flags == "0" || c.options.noExplore || !isTest || c.hasFailed() || c.t.Skipped() {
		return
	}
	if flags == "1" {
		flags = ""
	}

	command, err := c.explorer(flags)
	c.check(err)
	// The pipe closes when this process ends, and the explorer then stops.
	_, err = command.StdinPipe()
	c.check(err)
	output, err := command.CombinedOutput()
	c.log(c.withLastingReplays(string(output)))

	// A test with nothing to explore fails too. After a skip, "go test" would print "ok" for a suite of only such tests.
	if command.ProcessState.ExitCode() == inconclusiveStatus {
		c.t.Error("keyrum lab explore is inconclusive. To leave this test out, pass keyrumtest.NoExplore() to New.")
	} else if err != nil {
		c.t.Errorf("keyrum lab explore: %v", err)
	}
}

// explorer returns the command that explores the test. A shell splits the user's flags.
func (c *Cluster) explorer(flags string) (*exec.Cmd, error) {
	// Under silence, each test would wait for a minute, and a client without a deadline would be a finding in all of
	// them. An explicit --fault=silence overrides this.
	arguments := []string{"--until-stdin-closes", "--skip-fault=silence"}
	for _, flag := range c.options.flags {
		if !slices.Contains(sharedFlags, flagName(flag)) {
			flag = "--dev-arg=" + flag
		}
		arguments = append(arguments, flag)
	}
	binary, err := os.Executable()
	arguments = slices.Concat(arguments, []string{"--", binary, "-test.run=" + c.pattern()}, testFlags())

	script := `unset KEYRUM_EXPLORE; exec "$0" lab explore ` + strings.TrimSpace(flags) + ` "$@"`
	command := exec.Command("/bin/sh", append([]string{"-c", script, keyrum().Path}, arguments...)...)
	command.Dir = packageDir
	return command, err
}

// withLastingReplays makes the replay commands in the explorer's output use "go test", which deletes this binary.
func (c *Cluster) withLastingReplays(output string) string {
	words := []string{"go", "test", "-count=1", "-run=" + c.pattern()}
	if build, ok := debug.ReadBuildInfo(); ok {
		for _, setting := range build.Settings {
			if setting.Key == "-tags" {
				words = append(words, "-tags="+setting.Value)
			}
		}
	}
	if flags := testFlags(); len(flags) > 0 {
		words = slices.Concat(words, []string{".", "-args"}, flags)
	}

	return replayLine.ReplaceAllStringFunc(output, func(line string) string {
		parts := replayLine.FindStringSubmatch(line)
		return parts[1] + "(cd " + quote(packageDir) + " && " + parts[2] + quote(words...) + ")"
	})
}

// pattern returns the argument of -run that selects only this test, with its subtests.
func (c *Cluster) pattern() string {
	return "^" + strings.ReplaceAll(regexp.QuoteMeta(c.t.Name()), "/", "$/^") + "$"
}

// testFlags returns the flags of this process that can change what a test does.
func testFlags() []string {
	var flags []string
	flag.Visit(func(f *flag.Flag) {
		if !strings.HasPrefix(f.Name, "test.") || f.Name == "test.short" || f.Name == "test.skip" {
			flags = append(flags, "-"+f.Name+"="+f.Value.String())
		}
	})
	return flags
}

var plainWord = regexp.MustCompile(`^[\w./=,-]+$`)

// quote returns words as a shell would need them.
func quote(words ...string) string {
	quoted := slices.Clone(words)
	for i, word := range words {
		if !plainWord.MatchString(word) {
			quoted[i] = "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
		}
	}
	return strings.Join(quoted, " ")
}
