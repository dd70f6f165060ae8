module cmkms.example/kms-client

go 1.27.5

require github.com/consensys/gnark-crypto v0.23.0

require golang.org/x/sys v0.51.0 // indirect
