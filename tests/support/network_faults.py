"""nftables rules that damage a node's traffic. `nft delete table inet fault` removes them."""

# As with a wrong MTU, a migration's target accepts the connection, but its certificate never arrives.
STALLED_HANDSHAKE = (
    "table inet fault { chain input { type filter hook input priority 0;"
    " tcp sport 60000-60050 ct direction reply meta length > 400 drop; }; }"
)
# On a migration's target: the handshake succeeds, but nothing after the first pages arrives.
STALLED_COPY = (
    "table inet fault { chain input { type filter hook input priority 0;"
    " tcp dport 60000-60050 ct original bytes > 30000 drop; }; }"
)
