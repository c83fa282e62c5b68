package keyrumtest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
)

// packageDir is the directory in which "go test" has started this process. A test may leave it with t.Chdir.
var packageDir, _ = os.Getwd()

// client has a transport of its own, which ignores the environment's proxy and any mock in http.DefaultTransport.
var client = &http.Client{Transport: &http.Transport{}}

type object = map[string]any

// A server is a running cluster. The exported fields are those of its ready file.
type server struct {
	Endpoint string
	Inputs   []string
	Seeded   bool

	// lifeline is the cluster's standard input. The cluster stops when it is closed, or garbage collected.
	lifeline io.Closer
}

// A statusError is a response of the control API that reports an error.
type statusError struct {
	status  int
	Message string `json:"error"`
}

func (e *statusError) Error() string { return e.Message }

func (s *server) readReadyFile(path string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, s)
}

// send makes a request to the control API. The body and the result may be nil.
func (s *server) send(method, route string, body object, result any) error {
	var text []byte
	if body != nil {
		text, _ = json.Marshal(body) // It has only strings, numbers and booleans.
	}
	request, err := http.NewRequest(method, s.Endpoint+"/_keyrum/"+route, bytes.NewReader(text))
	if err != nil {
		return err
	}

	status, text, err := exchange(request)
	switch {
	case err != nil:
		return err
	case status != http.StatusOK:
		failure := &statusError{status: status}
		if json.Unmarshal(text, failure) != nil || failure.Message == "" {
			failure.Message = fmt.Sprintf("%s has status %d: use the keyrum binary of this package's version", route, status)
		}
		return failure
	case result == nil:
		return nil
	}
	return json.Unmarshal(text, result)
}

// exchange sends a request to a cluster, and returns the response's status and body.
func exchange(request *http.Request) (int, []byte, error) {
	request.Header.Set("Accept", "application/json")
	response, err := client.Do(request)
	if err != nil {
		return 0, nil, fmt.Errorf("the cluster does not respond, so check whether it was stopped: %w", err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return response.StatusCode, body, err
}

// keyrum returns a command that runs the keyrum binary in the package's directory.
func keyrum(arguments ...string) *exec.Cmd {
	command := exec.Command(cmp.Or(os.Getenv("KEYRUM_BIN"), "keyrum"), arguments...)
	command.Dir = packageDir
	return command
}

// run runs a keyrum command on the cluster, and decodes the JSON that it prints.
func (c *Cluster) run(result any, arguments ...string) {
	c.t.Helper()
	var warnings strings.Builder
	command := keyrum(append(arguments, "--json", "--endpoint", c.server.Endpoint)...)
	command.Stderr = &warnings
	output, err := command.Output()
	if err != nil {
		c.t.Fatalf("keyrum %s: %v\n%s", strings.Join(arguments, " "), err, &warnings)
	}
	c.log(warnings.String())
	c.check(json.Unmarshal(output, result))
}
