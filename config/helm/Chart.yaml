apiVersion: v2
name: eddyline
description: Streaming database with incrementally maintained SQL views
type: application
version: 0.1.0
appVersion: "0.1.0"
kubeVersion: ">=1.25.0-0"
