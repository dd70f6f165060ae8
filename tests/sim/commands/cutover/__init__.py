"""The guided cutover and the way back, with a model of the old signer. See the README of the command search."""
