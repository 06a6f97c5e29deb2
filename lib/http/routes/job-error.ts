import { reasonOf } from '../../common/thrown.js'
import { refusalOf } from '../errors.js'

/** The error of a job in a list. An empty message stays empty for programs, and `reason` has a text for people. */
export function listedError(error: Error): object {
  return { ...refusalOf(error).body, ...(error.message === '' && { reason: reasonOf(error) }) }
}
