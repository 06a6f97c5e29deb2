import t from 'tap'
import { compareOption } from '../../../bench/lib/compare-option.js'

t.test('alternates runs with the option on and off, and compares other systems only with it on', async (t) => {
  const order: boolean[] = []
  async function measure(withOption: boolean) {
    order.push(withOption)
    return { time: withOption ? 2 : 8 }
  }
  const rivals = { tcp: async () => ({ time: 5 }) }
  const comparison = { part: 'link', units: { time: 'ms' }, rounds: 2, measure, rivals }
  const figures = await compareOption({ includesSystem: () => true }, comparison)
  t.strictSame(order, [true, false, false, true])
  t.strictSame(
    figures.map(({ id, name, ours, rivals }) => [id, name, ours?.median, rivals?.tcp?.median]),
    [
      [undefined, 'link: time, without the option', 8, undefined],
      ['link time', 'link: time, with the option', 2, 5],
      [undefined, 'link: time, ratio per round', 0.25, undefined],
    ],
  )
})
