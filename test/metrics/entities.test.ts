import t from 'tap'
import { entityFamilies } from '../../lib/metrics/entities.js'
import { renderMetrics } from '../../lib/metrics/exposition.js'
import { MetricFamilies } from '../../lib/metrics/families.js'
import { lint, parse } from './fixtures/exposition.js'

/** Returns the metric lines of a peer that hosts `count` entity types. */
async function exposed(count: number): Promise<string[]> {
  const stats = { open: 4, waiting: 3, listeners: 2, shards: 1 }
  const families = new MetricFamilies()
  families.add(entityFamilies(() => new Map(Array.from({ length: count }, (_, i) => [`type${i}`, () => stats]))))
  const { text } = await renderMetrics(families, false)
  t.strictSame(parse(text).flatMap(lint), [])
  return text.split('\n').filter((line) => line.startsWith('telepathine_'))
}

t.test('an entity host exports four series per entity type, and other peers export none', async (t) => {
  t.strictSame(await exposed(1), [
    'telepathine_entities_open{entity="type0"} 4',
    'telepathine_entity_calls_waiting{entity="type0"} 3',
    'telepathine_entity_listeners{entity="type0"} 2',
    'telepathine_entity_shards{entity="type0"} 1',
  ])
  t.strictSame(await exposed(0), [])
})

t.test('at most 64 entity types have their own label value, and the rest are grouped under _other', async (t) => {
  const lines = await exposed(70)
  t.equal(lines.length, 4 * 65)
  t.ok(lines.includes('telepathine_entities_open{entity="_other"} 24'))
})
