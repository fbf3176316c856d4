apiVersion: v2
name: pontoon
description: A sharded, replicated store for Redis clients
type: application
version: 0.8.0
appVersion: 0.8.0
