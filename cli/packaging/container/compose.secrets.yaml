# Adds a gossip key to compose.yaml, from the file that GOSSIP_KEY_FILE names. See docs/guide/installing.md.
x-secrets: &secrets
  environment:
    LICTOR_ENCRYPT_FILE: /run/secrets/gossip-key
  secrets: [gossip-key]

services:
  server-1: *secrets
  server-2: *secrets
  server-3: *secrets

secrets:
  gossip-key:
    # The mount keeps the file's owner and mode, and user 100 must be able to read it.
    file: ${GOSSIP_KEY_FILE:?set it to the absolute path of a file with the output of lictor keygen}
