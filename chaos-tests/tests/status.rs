//! What the status of a cluster says while nodes are down.
