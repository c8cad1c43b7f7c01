apiVersion: v2
name: bowline
description: Three identical Bowline members on an external, synchronously replicated PostgreSQL
type: application
version: 0.6.0
appVersion: "0.6.0"
kubeVersion: ">=1.25.0-0"
