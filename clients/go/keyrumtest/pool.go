package keyrumtest

import (
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	startTimeout = 2 * time.Minute
	pollInterval = 5 * time.Millisecond
)

// starting limits how many clusters start at once. On a busy machine, more would starve each other, and time out while
// they load their keys.
var starting = make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))

// idle holds the clusters that no test uses, by the flags and variables with which they were started.
var idle = pool{servers: map[string][]*server{}}

type pool struct {
	mutex   sync.Mutex
	servers map[string][]*server
}

// take removes a cluster from the pool, or returns nil.
func (p *pool) take(settings string) *server {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	servers := p.servers[settings]
	if len(servers) == 0 {
		return nil
	}
	p.servers[settings] = servers[1:]
	return servers[0]
}

func (p *pool) put(settings string, s *server) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.servers[settings] = append(p.servers[settings], s)
}

// borrow begins the test on an idle cluster or a new one, which returns to the pool after the test.
func (c *Cluster) borrow() error {
	settings := fmt.Sprintf("%q %q", c.options.flags, watchVariables())
	var err error
	if !c.reuse(settings) {
		err = c.startUnlessIdle(settings)
	}

	if c.server != nil {
		watchInputs(c.server.Inputs)
		c.t.Cleanup(func() { idle.put(settings, c.server) })
	}
	return err
}

// reuse begins the test on an idle cluster, and returns whether that has worked.
func (c *Cluster) reuse(settings string) bool {
	c.server = idle.take(settings)
	// An earlier test may have stopped the cluster, or left it unable to reset.
	if c.server != nil && c.begin() != nil {
		c.server.lifeline.Close()
		c.server = nil
	}
	return c.server != nil
}

// startUnlessIdle waits for its turn to start a cluster, and begins the test on it. Another may be idle by then.
func (c *Cluster) startUnlessIdle(settings string) (err error) {
	starting <- struct{}{}
	defer func() { <-starting }()
	if c.reuse(settings) {
		return nil
	}

	if c.server, err = start(c.options.flags); err != nil {
		return err
	}
	return c.begin()
}

// start starts a cluster, and waits until it accepts requests.
func start(flags []string) (*server, error) {
	// The output goes to a file without a name, which even a killed process does not leave behind. "go test" would wait
	// for a cluster that had the test's own output.
	output, err := os.CreateTemp("", "keyrum-")
	if err != nil {
		return nil, err
	}
	defer output.Close()
	os.Remove(output.Name())

	readyFile := filepath.Join(os.TempDir(), "keyrum-"+rand.Text()+".json")
	arguments := []string{"dev", "--port=0", "--ephemeral", "--until-stdin-closes", "--ready-file", readyFile}
	if !hasFlag(flags, "--nodes") {
		arguments = append(arguments, "--nodes=1")
	}
	command := keyrum(append(arguments, flags...)...)
	command.Stdout, command.Stderr = output, output
	s := &server{}
	if s.lifeline, err = command.StdinPipe(); err != nil {
		return nil, err
	}
	if err := command.Start(); err != nil {
		return nil, fmt.Errorf("%w: put the keyrum binary on your PATH, or set KEYRUM_BIN to its absolute path", err)
	}

	exited := make(chan error, 1)
	go func() { exited <- command.Wait() }()
	timeout := time.After(startTimeout)
	for s.readReadyFile(readyFile) != nil {
		problem := ""
		select {
		case <-time.After(pollInterval):
			continue
		case <-exited:
			problem = "failed to start"
		case <-timeout:
			problem = "was not ready after " + startTimeout.String()
			command.Process.Kill()
		}
		text, _ := io.ReadAll(io.NewSectionReader(output, 0, 1<<20))
		return nil, fmt.Errorf("the cluster %s. Its output is:\n%s", problem, text)
	}
	return s, nil
}

func flagName(flag string) string {
	name, _, _ := strings.Cut(flag, "=")
	return name
}

func hasFlag(flags []string, name string) bool {
	return slices.ContainsFunc(flags, func(flag string) bool { return flagName(flag) == name })
}
