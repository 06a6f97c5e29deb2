/** The options of the soak test's processes. */

export type Directory = 'long-lived' | 'reused' | 'shared'

export interface ProcessSettings {
  /** The name of the `persistShared` directory. */
  readonly directory?: Directory
  readonly counterHandoff?: boolean
  readonly compress?: boolean
}

/** The settings of each of the five processes. A replacement gets those of its predecessor. */
export const processSettings: readonly [ProcessSettings, ...ProcessSettings[]] = [
  { directory: 'long-lived' },
  { directory: 'reused', compress: true },
  { directory: 'shared', compress: false },
  { directory: 'shared', counterHandoff: false, compress: true },
  {},
]
