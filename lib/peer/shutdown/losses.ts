import { TelepathineError } from '../../common/errors.js'
import { formatReport, type Report } from '../../common/warnings.js'

export type Loss = Pick<Report, 'code' | 'cause' | 'remedy'>

/** Maximum number of different losses that an error message describes. */
const maxListedLosses = 5

/** What one shutdown has lost. All of its callers get the same error. */
export class Losses {
  readonly #byCause = new Map<string, Loss & { count: number }>()
  #error: TelepathineError | undefined

  add(loss: Loss): void {
    this.#byCause.set(loss.cause, { ...loss, count: (this.#byCause.get(loss.cause)?.count ?? 0) + 1 })
  }

  /** @throws TelepathineError with the code of the first loss */
  throwIfAny(): void {
    const losses = [...this.#byCause.values()]
    if (losses[0] === undefined) return
    const lines = losses
      .slice(0, maxListedLosses)
      .map(({ cause, remedy, count }) =>
        formatReport({ cause: count > 1 ? `${cause} (${count} times)` : cause, remedy }),
      )
    if (losses.length > maxListedLosses) lines.push(`and ${losses.length - maxListedLosses} more`)
    throw (this.#error ??= new TelepathineError(losses[0].code, lines.join('\n')))
  }
}
