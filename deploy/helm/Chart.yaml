apiVersion: v2
name: raftkv
description: A raftkv cluster with TLS, authentication and backups, for certificates from your own CA
type: application
version: 3.0.0
appVersion: 3.0.0
