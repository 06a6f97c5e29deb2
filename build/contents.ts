/** What the built package contains besides the entry points in package.json. */

/** Files that run in a thread or process of their own, and the one that the simulators of other releases load. */
export const programs = ['lib/queue/threadmain.ts', 'lib/cli/demo/peer.ts', 'simulation/release.ts']

/**
 * Development dependencies that the build includes in the package, so that users install only the code that runs.
 * Packages that users see, or that read from the network, are ordinary dependencies instead.
 */
export const bundled = [
  'commander', 'croner', 'json5', 'msgpackr', 'prom-client', 're2js', 'tar',
]

/** Those in the page of the dashboard. */
export const inPage = ['preact', 'uplot']
