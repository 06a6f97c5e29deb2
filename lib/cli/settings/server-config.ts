import type { NCConfig } from '../../netcluster/index.js'
import { checkSetting } from './diagnostics.js'
import type { Setting } from './setting.js'

const settingShapes: Readonly<Record<string, Setting['shape']>> = { channels: 'json', network: 'list', seeds: 'list' }

/** Reads the `ncserver` config file, and warns about likely misconfiguration. Validation is left to the server. */
export async function readServerConfig(file: string): Promise<NCConfig> {
  const { readConfig } = await import('../../netcluster/index.js')
  const config = await readConfig(file)
  // Don't include the file's content in the error, because the user might have passed a key file by mistake.
  if (typeof config !== 'object' || config === null) throw new Error(`${file} must contain an object with channels`)
  for (const [name, value] of Object.entries(config) as [string, unknown][]) {
    if (!/^\w+$/.test(name)) continue
    checkSetting({
      name,
      label: `${file}: ${name}`,
      value,
      shape: settingShapes[name] ?? 'single',
      isPath: name === 'socketdir',
    })
  }
  return config
}
