import t from 'tap'
import { until } from '../fixtures/until.js'

const linesOf = (wait: Promise<void>): Promise<string[]> =>
  wait.then(
    () => [],
    ({ message }: Error) => message.split('\n  ').slice(1),
  )

class Box {
  readonly #names = ['a']
  names = async (): Promise<string[]> => this.#names
  fills = (count: number): Promise<void> => until(() => this.#names.length === count, 0)
}

t.test('when until() times out, its error shows the variables and call results in the condition', async (t) => {
  const [box, wanted] = [new Box(), 2]
  t.strictSame(await linesOf(until(async () => (await box.names()).length === wanted, 0)), [
    'wanted: 2',
    `await box.names(): [ 'a' ]`,
    '(await box.names()).length: 1',
  ])
})

t.test('when until() times out, its error shows each step of an optional chain', async (t) => {
  const lists = new Map<number, number[]>()
  t.strictSame(await linesOf(until(() => lists.get(1)?.includes(2) === true, 0)), [
    'lists: Map(0) {}',
    'lists.get(1): undefined',
    'lists.get(1)?.includes(2): undefined',
  ])
})

t.test('when until() times out, its error shows variables even if the condition uses private fields', async (t) => {
  t.strictSame(await linesOf(new Box().fills(2)), ['count: 2'])
})
