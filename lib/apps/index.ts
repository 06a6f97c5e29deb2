/**
 * Deploys worker apps and runs them on every peer in a cluster.
 *
 * @packageDocumentation
 */
export { type Deployment, deployApp, type DeployOptions, tryApp } from './rollout/deploy.js'
export { AppHost } from './host.js'
export type { AppHostEvents, AppHostOptions, AppInfo, CodeRefusal, StartOptions } from './host.js'
export type { Manifest, SignedManifest } from './bundle/manifest.js'
export { packApp, type PackedApp } from './bundle/pack.js'
export { type AppConfig, type AppSpec, findApp } from './bundle/spec.js'
export type { Standing, Want } from './rollout/app-state.js'
