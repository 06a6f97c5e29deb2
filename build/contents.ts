/** What the built package contains besides the entry points in package.json. */

/** Files that run in a thread or process of their own, and the one that the simulators of other releases load. */
export const programs = ['lib/queue/thread/main.ts', 'lib/cli/demo/peer.ts', 'simulation/release.ts']

/**
 * Development dependencies that the build copies into the package: msgpackr would bring an install script, `debug`
 * would fail in the ES bundles of users, and the table of widths serves only `top`. All others are ordinary
 * dependencies, which audits see. `inlinedDependencies` in package.json names each copy.
 */
export const bundled = ['debug', 'get-east-asian-width', 'msgpackr']

/** Those in the page of the dashboard. */
export const dashboardDependencies = ['preact', 'uplot']
