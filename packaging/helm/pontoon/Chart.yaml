apiVersion: v2
name: pontoon
description: A sharded, replicated store for Redis clients
type: application
version: 0.10.0
appVersion: 0.10.0
