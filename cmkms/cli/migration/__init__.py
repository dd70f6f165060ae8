"""Migration support: the file formats of tmkms, Horcrux, cosmos/kms, the Go CometKMS and CometBFT nodes.

Another signer's files are modified only through `OldSigner`. Individual key and state files are parsed by
`keys/file.py` and `keys/state_file.py`.
"""
