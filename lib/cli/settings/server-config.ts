import { redactedError } from '../../common/arguments.js'
import { isOptionsObject } from '../../common/options.js'
import type { NCConfig } from '../../netcluster/index.js'
import { checkSetting } from './diagnostics.js'
import type { Setting } from './setting.js'

const settingShapes: Readonly<Record<string, Setting['shape']>> = { channels: 'json', network: 'list', seeds: 'list' }

/** Reads the `ncserver` config file, and rejects mistakes such as placeholders. The server validates the rest. */
export async function readServerConfig(file: string): Promise<NCConfig> {
  const { readConfig } = await import('../../netcluster/index.js')
  const config = await readConfig(file)
  // Don't include the file's content in the error, because the user might have passed a key file by mistake.
  if (!isOptionsObject(config)) throw redactedError('ERR_OPTION', `${file} must contain an object with channels`)
  for (const [name, value] of Object.entries(config)) {
    if (!/^\w+$/.test(name)) continue
    checkSetting({
      name,
      label: `${file}: ${name}`,
      value,
      shape: settingShapes[name] ?? 'single',
      isDirectory: name === 'socketdir',
    })
  }
  return config
}
