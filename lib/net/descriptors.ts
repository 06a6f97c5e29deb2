import { closeSync, openSync } from 'node:fs'
import { devNull } from 'node:os'
import { errorCodeOf } from '../common/thrown.js'
import type { DescriptorShortage } from './transport.js'

/**
 * Returns `EMFILE` or `ENFILE` if no file descriptor is available, which it tests by opening one. Socket errors aren't
 * enough to detect this, because libuv silently closes incoming connections when it has run out.
 */
export function descriptorShortage(): DescriptorShortage | undefined {
  try {
    closeSync(openSync(devNull, 'r'))
    return undefined
  } catch (error) {
    const code = errorCodeOf(error)
    return code === 'EMFILE' || code === 'ENFILE' ? code : undefined
  }
}
