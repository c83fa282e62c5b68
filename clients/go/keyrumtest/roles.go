package keyrumtest

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
)

// Session returns the credentials of a further role, in the form of [Cluster.Credentials].
func (c *Cluster) Session(role string) (accessKeyID, secretAccessKey, sessionToken string) {
	c.t.Helper()
	form := url.Values{"Action": {"KeyrumCreateSession"}, "Role": {role}, "SurviveReset": {"true"}}
	request, err := http.NewRequest("POST", c.server.Endpoint, strings.NewReader(form.Encode()))
	c.check(err)
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	status, body, err := exchange(request)
	c.check(err)

	var response struct {
		Error              struct{ Message string }
		AssumeRoleResponse struct {
			AssumeRoleResult struct {
				Credentials struct{ AccessKeyID, SecretAccessKey, SessionToken string }
			}
		}
	}
	c.check(json.Unmarshal(body, &response))
	if status != http.StatusOK {
		c.check(fmt.Errorf("cannot create a session of the role %s: %s", role, response.Error.Message))
	}
	session := response.AssumeRoleResponse.AssumeRoleResult.Credentials
	return session.AccessKeyID, session.SecretAccessKey, session.SessionToken
}

// Env returns this process's environment, changed so that AWS clients call the cluster as the test's role. Assign it to
// the Env of a child process's exec.Cmd.
func (c *Cluster) Env() []string {
	c.t.Helper()
	changes := c.environmentChanges()
	environment := slices.DeleteFunc(os.Environ(), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		_, isChanged := changes[name]
		return isChanged
	})
	for name, value := range changes {
		if value != nil {
			environment = append(environment, name+"="+*value)
		}
	}
	return environment
}

// Setenv applies the changes of [Cluster.Env] to this process until the test ends, for an application that creates its
// own clients with config.LoadDefaultConfig. Like t.Setenv, it panics in a parallel test.
func (c *Cluster) Setenv() {
	c.t.Helper()
	for name, value := range c.environmentChanges() {
		if value != nil {
			c.t.Setenv(name, *value)
		} else {
			c.t.Setenv(name, "") // It restores the variable later.
			os.Unsetenv(name)
		}
	}
}

// environmentChanges returns the variables that lead AWS clients to the cluster. Those that must be unset are nil.
func (c *Cluster) environmentChanges() (changes map[string]*string) {
	c.t.Helper()
	arguments := []string{"env"}
	if c.options.role != "" {
		arguments = append(arguments, "--role", c.options.role)
	} else if c.isExplored() {
		// The explorer has set the variables, and they may hold the role of its --role.
		return nil
	}
	if c.options.sourceARN != "" {
		arguments = append(arguments, "--role-source-arn", c.options.sourceARN)
	}
	c.run(&changes, arguments...)

	// At the test's endpoint, even a client with made-up access keys acts as the role.
	for name, value := range changes {
		if strings.HasPrefix(name, "AWS_ENDPOINT_URL") && value != nil && *value == c.server.Endpoint {
			changes[name] = &c.Endpoint
		}
	}
	return changes
}
