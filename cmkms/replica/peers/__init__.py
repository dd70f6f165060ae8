"""What a replica tells and learns from its peers: status, signatures, rollbacks, and who should lead."""
