/** A value that the user gave to a command. */
export interface Setting {
  /** The setting's key in a config file, such as `appEnv`. */
  readonly name: string
  /** Where and how the user specified the setting, such as `peer.json: option appEnv` or `option --app-env`. */
  readonly label: string
  readonly value: unknown
  /** Whether the setting takes one value, a list of values, or nested JSON. */
  readonly shape: 'single' | 'list' | 'json'
  readonly isDirectory: boolean
}

/** Returns the strings in a value, which can be a single item or a list. */
export function extractStrings(value: unknown): string[] {
  return [value].flat().filter((each) => typeof each === 'string')
}
