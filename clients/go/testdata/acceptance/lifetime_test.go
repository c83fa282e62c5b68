package acceptance

import (
	"bufio"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func waitUntil(t *testing.T, condition string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !holds(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("waited in vain until %s", condition)
		}
	}
}

func isEmpty(directory string) bool {
	entries, err := os.ReadDir(directory)
	return err == nil && len(entries) == 0
}

// Catches a cluster, or a file of it, that outlives its test binary.
func TestNoClusterSurvives(t *testing.T) {
	for ending, test := range map[string]string{"panic": "TestPanics", "timeout": "TestHangs", "kill": "TestHangs"} {
		t.Run(ending, func(t *testing.T) {
			temporary := t.TempDir()
			run := testCase(test, "TMPDIR="+temporary)
			if ending == "timeout" {
				run.Args = append(run.Args, "-test.timeout=15s")
			}
			output, _ := run.StdoutPipe()
			if err := run.Start(); err != nil {
				t.Fatal(err)
			}

			address, isAnnounced := "", false
			for lines := bufio.NewScanner(output); !isAnnounced && lines.Scan(); {
				address, isAnnounced = strings.CutPrefix(lines.Text(), "http://")
			}
			if ending == "kill" {
				run.Process.Kill()
			}
			if err := run.Wait(); err == nil || !isAnnounced {
				t.Fatalf("the test should have used a cluster and then failed, but its result is %v", err)
			}

			waitUntil(t, "the cluster has stopped and removed its files", func() bool {
				connection, err := net.Dial("tcp", address)
				if err == nil {
					connection.Close()
				}
				return err != nil && isEmpty(temporary)
			})
		})
	}
}

// Catches an explorer, or its cluster, that goes on after its test binary was killed.
func TestNoExplorerSurvives(t *testing.T) {
	temporary, marker := t.TempDir(), filepath.Join(t.TempDir(), "exploring")
	run := testCase("TestMust", "TMPDIR="+temporary, "KEYRUM_EXPLORE=--check 'touch "+marker+"; sleep 600'")
	if err := run.Start(); err != nil {
		t.Fatal(err)
	}
	defer run.Wait()
	defer run.Process.Kill()

	waitUntil(t, "the explorer runs its check", func() bool {
		_, err := os.Stat(marker)
		return err == nil
	})
	run.Process.Kill()
	waitUntil(t, "both clusters have removed their files", func() bool { return isEmpty(temporary) })
}
