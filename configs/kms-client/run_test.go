// SPDX-License-Identifier: Apache-2.0

package main

import (
	"maps"
	"strings"
	"testing"
)

func TestAnErrorNamesTheFaultyLine(t *testing.T) {
	_, err := readEnvironment("\nA=\"1\n2\"\n\nswordfish\nB=1\n\n")
	if err == nil || !strings.HasPrefix(err.Error(), "line 5 ") {
		t.Errorf("unexpected error: %v", err)
	}
}

// These cases match the Python client's tests, so that both clients give a program the same environment.
func TestTheEnvironmentIsReadAsPeopleWriteIt(t *testing.T) {
	for text, expected := range map[string]map[string]string{
		"A=1\r\n\r\n# B=2\r\nexport C='x y' # of old\r\n": {"A": "1", "C": "x y"},
		"KEY=\"-----BEGIN\nabc\n-----END\"\nEMPTY=\n":     {"KEY": "-----BEGIN\nabc\n-----END", "EMPTY": ""},
		"PRICE=$5 ${HOME}#1":                              {"PRICE": "$5 ${HOME}#1"},
		`{"PORT": 80, "ON": true, "NAME": "ä"}`:           {"PORT": "80", "ON": "true", "NAME": "ä"},
	} {
		if found, err := readEnvironment(text); err != nil || !maps.Equal(found, expected) {
			t.Errorf("%q: %q, %v", text, found, err)
		}
	}
	for _, text := range []string{"swordfish", "A=1\nswordfish", `{"A": "swordfish"`} {
		if _, err := readEnvironment(text); err == nil {
			t.Errorf("%q was accepted", text)
		}
	}
}
