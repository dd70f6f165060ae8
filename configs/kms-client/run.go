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
	own, err := readEnvironment(string(secrets))
	if err != nil {
		return err
	}
	all := map[string]string{}
	for _, line := range os.Environ() {
		name, value, _ := strings.Cut(line, "=")
		all[name] = value
	}
	maps.Copy(all, public)
	maps.Copy(all, own)
	var environment []string
	for name, value := range all {
		if _, isSecret := own[name]; isSecret || !strings.HasPrefix(name, "KMS_") {
			environment = append(environment, name+"="+value)
		}
	}
	return syscall.Exec(path, program, environment)
}

var (
	variable = regexp.MustCompile(`^(?:export[ \t]+)?([^\s=#'"]+)[ \t]*=[ \t]*`)
	quoted1  = regexp.MustCompile(`^'((?:[^'\\]|\\.|\\\n)*)'[ \t]*(?:#[^\n]*)?(?:\r?\n|$)`)
	quoted2  = regexp.MustCompile(`^"((?:[^"\\]|\\.|\\\n)*)"[ \t]*(?:#[^\n]*)?(?:\r?\n|$)`)
	comment  = regexp.MustCompile(`\s+#.*`)
	escape1  = regexp.MustCompile(`\\[\\']`)
	escape2  = regexp.MustCompile(`\\[\\'"abfnrtv]`)
	escapes  = map[byte]string{'a': "\a", 'b': "\b", 'f': "\f", 'n': "\n", 'r': "\r", 't': "\t", 'v': "\v"}
)

// readEnvironment parses .env-style NAME=VALUE lines or a JSON object. Its errors never include a value.
func readEnvironment(text string) (map[string]string, error) {
	found := map[string]string{}
	whole := strings.TrimRightFunc(text, unicode.IsSpace)
	if text = strings.TrimSpace(text); strings.HasPrefix(text, "{") {
		var values map[string]json.RawMessage
		if json.Unmarshal([]byte(text), &values) != nil {
			return nil, errors.New("the secrets start with { but are not a JSON object")
		}
		for name, raw := range values {
			var value string
			if json.Unmarshal(raw, &value) != nil {
				value = string(raw)
			}
			found[name] = value
		}
		return found, nil
	}
	unescape := func(one string) string {
		if plain, isKnown := escapes[one[1]]; isKnown {
			return plain
		}
		return one[1:]
	}
	for text != "" {
		line, rest, _ := strings.Cut(text, "\n")
		trimmed := strings.TrimSpace(line)
		if trimmed == "" || trimmed[0] == '#' {
			text = rest
			continue
		}
		text = strings.TrimLeft(text, " \t")
		name := variable.FindStringSubmatch(text)
		if name == nil {
			number := 1 + strings.Count(strings.TrimSuffix(whole, text), "\n")
			return nil, fmt.Errorf("line %d of the secrets is not in NAME=VALUE form", number)
		}
		value := text[len(name[0]):]
		if one := quoted1.FindStringSubmatch(value); one != nil {
			found[name[1]], text = escape1.ReplaceAllStringFunc(one[1], unescape), value[len(one[0]):]
		} else if one := quoted2.FindStringSubmatch(value); one != nil {
			found[name[1]], text = escape2.ReplaceAllStringFunc(one[1], unescape), value[len(one[0]):]
		} else {
			line, text, _ = strings.Cut(value, "\n")
			found[name[1]] = strings.TrimSpace(comment.ReplaceAllString(line, ""))
		}
	}
	return found, nil
}
