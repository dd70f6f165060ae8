// SPDX-License-Identifier: Apache-2.0

// A Go client for `cmkms kms-server`. It authenticates the application, combines its key from the key servers' partial
// keys, and either runs a program with the secrets or prints them. docs/secrets/PROTOCOL.md specifies the wire format.
//
//	CGO_ENABLED=0 go build
//	kms-client -app shop -digest sha256:... -pubkey HEX -key app.pem \
//	    -operator https://kms-1.example#PUBLIC_KEY -operator https://kms-2.example#PUBLIC_KEY ... [PROGRAM ARG...]
package main

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math/big"
	mathrand "math/rand/v2"
	"net"
	"net/http"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf16"

	bls "github.com/consensys/gnark-crypto/ecc/bls12-381"
	"github.com/consensys/gnark-crypto/ecc/bls12-381/fp"
	"github.com/consensys/gnark-crypto/ecc/bls12-381/fr"
)

const (
	hashToG1    = "BLS_SIG_BLS12381G1_XMD:SHA-256_SSWU_RO_NUL_"
	launcher    = "/run/container_launcher/teeserver.sock"
	answerBytes = 8 << 20
	header      = "IBE\x01"
	pointBytes  = 96
	nonceBytes  = 12
)

var errPasses = errors.New("no answer yet")

// An operator is a key server that listens at url and signs its responses with key.
type operator struct {
	url string
	key ed25519.PublicKey
}

// A key server's description of the master key.
type sharing struct {
	MasterKey string `json:"master_public_key"`
	Version   int64
	Threshold int
	Holders   map[string]struct {
		Index       uint64
		PublicShare string `json:"public_share"`
	}
}

// A key server's response to an application (POST /secrets).
type part struct {
	sharing
	Operator     string
	Sealed       []byte            `json:"encrypted_partial_sig"`
	EncryptedEnv string            `json:"encrypted_env"`
	PublicEnv    map[string]string `json:"public_env"`
	ImageDigest  string            `json:"image_digest"`
}

type answer struct {
	from string
	part part
	err  error
}

// A busy error carries the delay after which the server can be retried.
type busy struct{ after time.Duration }

func (b busy) Error() string { return fmt.Sprintf("busy for %s", b.after) }

func main() {
	var operators []operator
	flag.Func("operator", "URL#PUBLIC_KEY of a key server (repeatable)", func(text string) error {
		url, key, _ := strings.Cut(text, "#")
		raw, err := base64.StdEncoding.DecodeString(key)
		if err == nil && len(raw) != ed25519.PublicKeySize {
			err = errors.New("expected URL#PUBLIC_KEY, with the key in base64")
		}
		operators = append(operators, operator{strings.TrimRight(url, "/"), raw})
		return err
	})
	app := flag.String("app", "", "application ID")
	digest := flag.String("digest", "", "digest of the application's image")
	pubkey := flag.String("pubkey", "", "master public key, as printed by `cmkms kms-client get-pubkey`")
	keyFile := flag.String("key", "", "PEM file with the Ed25519 key that the release authorizes")
	audience := flag.String("audience", "", "audience from the key servers' [jwt] table, for Confidential Space instead of -key")
	flag.Parse()
	secrets, public, err := retrieve(operators, *app, *digest, *pubkey, *keyFile, *audience)
	if err == nil && flag.NArg() > 0 {
		err = start(flag.Args(), secrets, public)
	}
	if err != nil {
		log.Fatal(err)
	}
	os.Stdout.Write(secrets)
}

func retrieve(operators []operator, app, digest, pubkey, keyFile, audience string) ([]byte, map[string]string, error) {
	master, err := pointOfG2(pubkey)
	if err != nil {
		return nil, nil, fmt.Errorf("-pubkey: %w", err)
	}
	sealing, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return nil, nil, err
	}
	der, err := x509.MarshalPKIXPublicKey(&sealing.PublicKey)
	if err != nil {
		return nil, nil, err
	}
	sealingPEM := pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})
	hash := sha256.Sum256(sealingPEM)
	nonce, now := hex.EncodeToString(hash[:]), time.Now().Unix()
	request := map[string]any{"app_id": app, "rsa_pubkey_tmp": sealingPEM, "attest_time": now}
	if audience != "" {
		request["attestation_method"] = "jwt"
		request["attestation"], err = attest(audience, nonce)
	} else {
		request["attestation_method"] = "challenge"
		request["attestation"], err = sign(keyFile, app, digest, now, nonce)
	}
	if err != nil {
		return nil, nil, err
	}
	body, err := json.Marshal(request)
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	came := make(chan answer, len(operators))
	for _, one := range operators {
		go func() { came <- one.ask(ctx, body, nonce) }()
	}
	var parts []part
	needed := (2*len(operators) + 2) / 3
	reason := errors.New("no -operator was given")
	for range operators {
		next := <-came
		if next.err != nil {
			reason = fmt.Errorf("%s: %w", next.from, next.err)
			continue
		}
		next.part.Sealed, err = rsa.DecryptOAEP(sha256.New(), nil, sealing, next.part.Sealed, nil)
		if err != nil {
			reason = fmt.Errorf("%s: %w", next.from, err)
			continue
		}
		parts = append(parts, next.part)
		same := alike(parts, func(one part) any { return one.sharing })
		if len(same) < needed {
			continue
		}
		key := join(same, app, master)
		if key == nil {
			continue
		}
		same = alike(same, func(one part) any {
			env, err := open(app, key, one.EncryptedEnv)
			return []any{env, err != nil, one.PublicEnv, one.ImageDigest}
		})
		if len(same) < needed {
			continue
		}
		if attested := same[0].ImageDigest; digest != "" && attested != "" && !sameDigest(attested, digest) {
			return nil, nil, fmt.Errorf("the attestation is for the image %s, but %s was expected", attested, digest)
		}
		secrets, err := open(app, key, same[0].EncryptedEnv)
		return secrets, same[0].PublicEnv, err
	}
	return nil, nil, fmt.Errorf("fewer than %d key servers agree: %w", needed, reason)
}

func sameDigest(one, other string) bool {
	return strings.TrimPrefix(strings.ToLower(one), "sha256:") == strings.TrimPrefix(strings.ToLower(other), "sha256:")
}

// alike returns the largest group of responses that agree on said. Their signatures prove they come from different servers.
func alike(parts []part, said func(part) any) (most []part) {
	for _, one := range parts {
		var same []part
		for _, other := range parts {
			if reflect.DeepEqual(said(one), said(other)) {
				same = append(same, other)
			}
		}
		if len(same) > len(most) {
			most = same
		}
	}
	return most
}

// ----------------------------------------------------------------------------------------------------- requests

// ask queries one server, retrying transient errors until enough other servers have responded.
func (o operator) ask(ctx context.Context, body []byte, nonce string) answer {
	for {
		found := answer{from: o.url}
		found.err = o.call(ctx, http.MethodPost, "/secrets", body, nonce, &found.part)
		pause := time.Second
		if wanted, ok := errors.AsType[busy](found.err); ok {
			// Add jitter, because many applications start together and are given the same delay.
			pause = wanted.after + time.Duration(mathrand.Int64N(int64(wanted.after)))
		} else if !errors.Is(found.err, errPasses) {
			return found
		}
		select {
		case <-ctx.Done():
			return found
		case <-time.After(pause):
		}
	}
}

func (o operator) call(ctx context.Context, method, path string, body []byte, nonce string, into any) error {
	request, err := http.NewRequestWithContext(ctx, method, o.url+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return fmt.Errorf("%w: %w", errPasses, err)
	}
	defer response.Body.Close()
	data, err := io.ReadAll(io.LimitReader(response.Body, answerBytes))
	if err != nil {
		return fmt.Errorf("%w: %w", errPasses, err)
	}
	after, err := strconv.Atoi(response.Header.Get("Retry-After"))
	if err == nil && after > 0 && after <= 9999 {
		return busy{time.Duration(after) * time.Second}
	}
	if response.StatusCode == http.StatusTooManyRequests || response.StatusCode >= http.StatusInternalServerError {
		return fmt.Errorf("%w: %s: %s", errPasses, response.Status, data)
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", response.Status, data)
	}
	signature, _ := base64.StdEncoding.DecodeString(response.Header.Get("kms-signature"))
	if !ed25519.Verify(o.key, append([]byte("cmkms kms reply v1"+nonce+"\n"), data...), signature) {
		return errors.New("its response is not signed by its key")
	}
	return json.Unmarshal(data, into)
}

// ----------------------------------------------------------------------------------------------- authentication

func sign(keyFile, app, digest string, now int64, nonce string) ([]byte, error) {
	text, err := os.ReadFile(keyFile)
	if err != nil {
		return nil, err
	}
	block, _ := pem.Decode(text)
	if block == nil {
		return nil, fmt.Errorf("%s is not a PEM file", keyFile)
	}
	parsed, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	key, isEd25519 := parsed.(ed25519.PrivateKey)
	if err != nil || !isEd25519 {
		return nil, fmt.Errorf("%s: expected an Ed25519 key from `openssl genpkey -algorithm ed25519`", keyFile)
	}
	statement := fmt.Sprintf(`["cmkms application", %s, %s, %d, "%s"]`, quoted(app), quoted(digest), now, nonce)
	return json.Marshal(map[string]any{
		"image_digest": digest,
		"public_key":   key.Public(),
		"signature":    ed25519.Sign(key, []byte(statement)),
	})
}

// quoted encodes a string as ASCII-only JSON.
func quoted(text string) string {
	var written bytes.Buffer
	encoder := json.NewEncoder(&written)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(text)
	var ascii strings.Builder
	for _, unit := range utf16.Encode([]rune(strings.TrimSuffix(written.String(), "\n"))) {
		if unit < 0x80 {
			ascii.WriteByte(byte(unit))
		} else {
			fmt.Fprintf(&ascii, `\u%04x`, unit)
		}
	}
	return ascii.String()
}

// attest requests a token that includes the nonce from the Google Confidential Space launcher.
func attest(audience, nonce string) ([]byte, error) {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", launcher)
	}
	wanted, err := json.Marshal(map[string]any{"audience": audience, "token_type": "OIDC", "nonces": []string{nonce}})
	if err != nil {
		return nil, err
	}
	client := http.Client{Transport: &http.Transport{DialContext: dial}, Timeout: 10 * time.Second}
	response, err := client.Post("http://localhost/v1/token", "application/json", bytes.NewReader(wanted))
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	return io.ReadAll(io.LimitReader(response.Body, 1<<20))
}

// ----------------------------------------------------------------------------------------- the application's key

// join combines the partial keys, which all come from one share set, if enough of them are valid.
func join(answers []part, app string, master bls.G2Affine) *bls.G1Affine {
	told := answers[0].sharing
	place, err := bls.HashToG1([]byte(app), []byte(hashToG1))
	if err != nil {
		return nil
	}
	parts := map[uint64]bls.G1Affine{}
	for _, one := range answers {
		holder, isHolder := told.Holders[one.Operator]
		share, err := pointOfG2(holder.PublicShare)
		var point bls.G1Affine
		if _, wrong := point.SetBytes(one.Sealed); wrong == nil && err == nil && isHolder && fits(point, place, share) {
			parts[holder.Index] = point
		}
	}
	var key bls.G1Affine
	for index, point := range parts {
		weight := fr.One()
		for other := range parts {
			if other != index {
				var above, below fr.Element
				above.SetUint64(other)
				below.SetUint64(index)
				below.Sub(&above, &below)
				weight.Mul(&weight, above.Div(&above, &below))
			}
		}
		var scaled bls.G1Affine
		scaled.ScalarMultiplication(&point, weight.BigInt(new(big.Int)))
		key.Add(&key, &scaled)
	}
	if len(parts) < told.Threshold || !fits(key, place, master) {
		return nil
	}
	return &key
}

// fits reports whether a point is the application's key under the secret that corresponds to public.
func fits(point, place bls.G1Affine, public bls.G2Affine) bool {
	_, _, _, generator := bls.Generators()
	place.Neg(&place)
	good, err := bls.PairingCheck([]bls.G1Affine{point, place}, []bls.G2Affine{generator, public})
	return err == nil && good && !point.IsInfinity()
}

func pointOfG2(text string) (point bls.G2Affine, err error) {
	raw, err := hex.DecodeString(strings.TrimPrefix(strings.TrimSpace(text), "0x"))
	if err == nil {
		_, err = point.SetBytes(raw)
	}
	if err == nil && (len(raw) != pointBytes || point.IsInfinity()) {
		err = errors.New("expected a point of G2, 96 bytes in hex")
	}
	return point, err
}

// open decrypts data that was encrypted to the application.
func open(app string, key *bls.G1Affine, encrypted string) ([]byte, error) {
	data, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(encrypted), ""))
	if err != nil || len(data) < len(header)+pointBytes+nonceBytes || !strings.HasPrefix(string(data), header) {
		return nil, errors.New("encrypted_env is not a ciphertext from `cmkms kms-client encrypt`")
	}
	point, rest := data[len(header):len(header)+pointBytes], data[len(header)+pointBytes:]
	var public bls.G2Affine
	if _, err := public.SetBytes(point); err != nil {
		return nil, err
	}
	agreed, err := bls.Pair([]bls.G1Affine{*key}, []bls.G2Affine{public})
	if err != nil {
		return nil, err
	}
	secret, err := hkdf.Key(sha256.New, written(agreed), []byte("cmkms application secrets"), "IBE-encryption|v1|"+app, 32)
	if err != nil {
		return nil, err
	}
	block, err := aes.NewCipher(secret)
	if err != nil {
		return nil, err
	}
	gcm, err := cipher.NewGCM(block)
	if err != nil {
		return nil, err
	}
	return gcm.Open(nil, rest[:nonceBytes], rest[nonceBytes:], append([]byte(app+header), point...))
}

// written serializes the twelve coordinates of a pairing value, each in little-endian order.
func written(value bls.GT) []byte {
	var data []byte
	a, b := value.C0, value.C1
	for _, one := range []fp.Element{
		a.B0.A0, a.B0.A1, a.B1.A0, a.B1.A1, a.B2.A0, a.B2.A1,
		b.B0.A0, b.B0.A1, b.B1.A0, b.B1.A1, b.B2.A0, b.B2.A1,
	} {
		raw := one.Bytes()
		slices.Reverse(raw[:])
		data = append(data, raw[:]...)
	}
	return data
}
