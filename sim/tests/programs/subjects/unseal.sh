#!/bin/sh
# Unseals a copy of Vault. The first copy also initializes the cluster.
set -eu
api=http://$LICTOR_IP:8200/v1/sys keys=$LICTOR_RUN_DIR/keys
if [ "$LICTOR_COPY" = 1 ] && [ ! -s "$keys" ]; then
  curl -sSf -X PUT -d '{"secret_shares": 1, "secret_threshold": 1}' "$api/init" >"$keys"
fi
key=$(cut -d '"' -f 4 "$keys")
curl -sSf -X PUT -d "{\"key\": \"$key\"}" "$api/unseal" | grep -q '"sealed":false'
