// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"unicode"
)

// start replaces this process with a program that has the secrets in its environment.
func start(program []string, secrets []byte, public map[string]string) error {
	path, err := exec.LookPath(program[0])
	if err != nil {
		return err
	}
	secretVariables, err := readEnvironment(string(secrets))
	if err != nil {
		return err
	}
	all := map[string]string{}
	for _, line := range os.Environ() {
		name, value, _ := strings.Cut(line, "=")
		all[name] = value
	}
	maps.Copy(all, public)
	maps.Copy(all, secretVariables)
	var environment []string
	for name, value := range all {
		// The program does not inherit this client's own settings.
		if _, isSecret := secretVariables[name]; isSecret || !strings.HasPrefix(name, "KMS_") {
			environment = append(environment, name+"="+value)
		}
	}
	return syscall.Exec(path, program, environment)
}

var (
	// assignment matches a line up to its value, and captures the variable's name.
	assignment = regexp.MustCompile(`^(?:export[ \t]+)?([^\s=#'"]+)[ \t]*=[ \t]*`)
	// These match a quoted value, which may span lines, with the rest of its last line. They capture what is quoted.
	singleQuoted = regexp.MustCompile(`^'((?:[^'\\]|\\.|\\\n)*)'[ \t]*(?:#[^\n]*)?(?:\r?\n|$)`)
	doubleQuoted = regexp.MustCompile(`^"((?:[^"\\]|\\.|\\\n)*)"[ \t]*(?:#[^\n]*)?(?:\r?\n|$)`)

	singleQuotedEscape = regexp.MustCompile(`\\[\\']`)
	doubleQuotedEscape = regexp.MustCompile(`\\[\\'"abfnrtv]`)
	trailingComment    = regexp.MustCompile(`\s+#.*`)

	controlCharacters = map[byte]string{'a': "\a", 'b': "\b", 'f': "\f", 'n': "\n", 'r': "\r", 't': "\t", 'v': "\v"}
)

// readEnvironment parses .env-style NAME=VALUE lines or a JSON object. Its errors never include a value.
func readEnvironment(text string) (map[string]string, error) {
	if trimmed := strings.TrimSpace(text); strings.HasPrefix(trimmed, "{") {
		return readObject(trimmed)
	}
	return readLines(text)
}

// readObject parses a JSON object. A value that is not a string keeps its JSON form.
func readObject(text string) (map[string]string, error) {
	var values map[string]json.RawMessage
	if json.Unmarshal([]byte(text), &values) != nil {
		return nil, errors.New("the secrets start with { but are not a JSON object")
	}
	variables := map[string]string{}
	for name, raw := range values {
		var value string
		if json.Unmarshal(raw, &value) != nil {
			value = string(raw)
		}
		variables[name] = value
	}
	return variables, nil
}

// readLines parses NAME=VALUE lines, skipping blank lines and comments.
func readLines(text string) (map[string]string, error) {
	variables := map[string]string{}
	text = strings.TrimRightFunc(text, unicode.IsSpace)
	unread := strings.TrimSpace(text)
	for unread != "" {
		line, rest, _ := strings.Cut(unread, "\n")
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			unread = rest
			continue
		}
		unread = strings.TrimLeft(unread, " \t")
		match := assignment.FindStringSubmatch(unread)
		if match == nil {
			number := 1 + strings.Count(strings.TrimSuffix(text, unread), "\n")
			return nil, fmt.Errorf("line %d of the secrets is not in NAME=VALUE form", number)
		}
		prefix, name := match[0], match[1]
		variables[name], unread = cutValue(unread[len(prefix):])
	}
	return variables, nil
}

// cutValue returns the value at the start of text, and the lines that follow it.
func cutValue(text string) (value, rest string) {
	if match := singleQuoted.FindStringSubmatch(text); match != nil {
		return singleQuotedEscape.ReplaceAllStringFunc(match[1], unescape), text[len(match[0]):]
	}
	if match := doubleQuoted.FindStringSubmatch(text); match != nil {
		return doubleQuotedEscape.ReplaceAllStringFunc(match[1], unescape), text[len(match[0]):]
	}
	line, rest, _ := strings.Cut(text, "\n")
	return strings.TrimSpace(trailingComment.ReplaceAllString(line, "")), rest
}

// unescape returns the character that a backslash and the byte after it stand for.
func unescape(escape string) string {
	if control, isControl := controlCharacters[escape[1]]; isControl {
		return control
	}
	return escape[1:]
}
