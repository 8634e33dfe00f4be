// The jobs of harness/concurrency.py. None of them takes a lock.

import { prisma } from "./suite.mjs";

const addPayment = (db, { id, paid }) => db.bill.update({ where: { id }, data: { paid: paid + 1 } });

export const jobs = {
  pay: (id) =>
    prisma.$transaction(async (tx) => {
      await addPayment(tx, await tx.bill.findUniqueOrThrow({ where: { id } }));
    }),

  async collect(id) {
    const payer = await prisma.payer.findUniqueOrThrow({ where: { id }, include: { bills: true } });
    await addPayment(prisma, payer.bills[0]);
  },

  async redeem(id, send) {
    const card = await prisma.card.findUniqueOrThrow({ where: { id }, include: { payer: true } });
    if (card.used) return;
    await send({ payee: card.payer.name });
    await prisma.card.update({ where: { id }, data: { used: true } });
  },

  invoice: (id, send) =>
    prisma.$transaction(async (tx) => {
      const { number } = await tx.series.findUniqueOrThrow({ where: { id } });
      await send({ number });
      await tx.series.update({ where: { id }, data: { number: number + 1 } });
    }),

  async confirm(id) {
    const { orderId } = await prisma.payment.update({ where: { id }, data: { paid: true } });
    const unpaid = await prisma.payment.count({ where: { orderId, paid: false } });
    if (unpaid === 0) await prisma.shipment.create({ data: { orderId } });
  },

  async book(payerId) {
    const last = await prisma.entry.findFirst({ where: { payerId }, orderBy: { id: "desc" } });
    await prisma.entry.create({ data: { payerId, balance: (last?.balance ?? 0) + 1 } });
  },
};
