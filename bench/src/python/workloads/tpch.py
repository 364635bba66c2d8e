"""The 22 queries of TPC-H, as a user of pandas would write them with dask.dataframe.

Each takes a function that reads a table by its name, and returns a lazy frame or scalar. A frame has the columns of the
query in `bench/src/tpch/queries`, in the same order. No query gives hints to an optimizer.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import dask.dataframe as dd
import pandas as pd

Reader = Callable[[str], dd.DataFrame]


def within(dates: dd.Series, start: str, end: str) -> dd.Series:
    return (dates >= pd.Timestamp(start)) & (dates < pd.Timestamp(end))


def net_price(items: dd.DataFrame) -> dd.Series:
    return items.l_extendedprice * (1 - items.l_discount)


def nations_in(read: Reader, name: str) -> dd.DataFrame:
    region = read("region")
    return read("nation").merge(region[region.r_name == name], left_on="n_regionkey", right_on="r_regionkey")


def suppliers_in(read: Reader, name: str) -> dd.DataFrame:
    nation = read("nation")
    return read("supplier").merge(nation[nation.n_name == name], left_on="s_nationkey", right_on="n_nationkey")


def q01(read: Reader) -> dd.DataFrame:
    items = read("lineitem")
    items = items[items.l_shipdate <= pd.Timestamp("1998-09-02")]
    items["disc_price"] = net_price(items)
    items["charge"] = items.disc_price * (1 + items.l_tax)
    keys = ["l_returnflag", "l_linestatus"]
    report = items.groupby(keys).agg(
        sum_qty=("l_quantity", "sum"),
        sum_base_price=("l_extendedprice", "sum"),
        sum_disc_price=("disc_price", "sum"),
        sum_charge=("charge", "sum"),
        avg_qty=("l_quantity", "mean"),
        avg_price=("l_extendedprice", "mean"),
        avg_disc=("l_discount", "mean"),
        count_order=("l_orderkey", "count"),
    )
    return report.reset_index().sort_values(keys)


def q02(read: Reader) -> dd.DataFrame:
    part = read("part")
    part = part[(part.p_size == 15) & part.p_type.str.endswith("BRASS")]
    suppliers = read("supplier").merge(nations_in(read, "EUROPE"), left_on="s_nationkey", right_on="n_nationkey")
    offers = part.merge(read("partsupp"), left_on="p_partkey", right_on="ps_partkey")
    offers = offers.merge(suppliers, left_on="ps_suppkey", right_on="s_suppkey")
    lowest = offers.groupby("p_partkey").ps_supplycost.min().reset_index()
    best = offers.merge(lowest, on=["p_partkey", "ps_supplycost"])
    best = best[["s_acctbal", "s_name", "n_name", "p_partkey", "p_mfgr", "s_address", "s_phone", "s_comment"]]
    best = best.sort_values(["s_acctbal", "n_name", "s_name", "p_partkey"], ascending=[False, True, True, True])
    return best.head(100, compute=False)


def q03(read: Reader) -> dd.DataFrame:
    customer, orders, items = read("customer"), read("orders"), read("lineitem")
    day = pd.Timestamp("1995-03-15")
    customer = customer[customer.c_mktsegment == "BUILDING"]
    orders = orders[orders.o_orderdate < day].merge(customer, left_on="o_custkey", right_on="c_custkey")
    items = items[items.l_shipdate > day].merge(orders, left_on="l_orderkey", right_on="o_orderkey")
    items["revenue"] = net_price(items)
    totals = items.groupby(["l_orderkey", "o_orderdate", "o_shippriority"]).revenue.sum().reset_index()
    totals = totals[["l_orderkey", "revenue", "o_orderdate", "o_shippriority"]]
    return totals.sort_values(["revenue", "o_orderdate"], ascending=[False, True]).head(10, compute=False)


def q04(read: Reader) -> dd.DataFrame:
    orders, items = read("orders"), read("lineitem")
    late = items[items.l_commitdate < items.l_receiptdate][["l_orderkey"]].drop_duplicates()
    orders = orders[within(orders.o_orderdate, "1993-07-01", "1993-10-01")]
    orders = orders.merge(late, left_on="o_orderkey", right_on="l_orderkey")
    return orders.groupby("o_orderpriority").size().to_frame("order_count").reset_index().sort_values("o_orderpriority")


def q05(read: Reader) -> dd.DataFrame:
    orders = read("orders")
    sales = (
        read("customer")
        .merge(nations_in(read, "ASIA"), left_on="c_nationkey", right_on="n_nationkey")
        .merge(
            orders[within(orders.o_orderdate, "1994-01-01", "1995-01-01")], left_on="c_custkey", right_on="o_custkey"
        )
        .merge(read("lineitem"), left_on="o_orderkey", right_on="l_orderkey")
        .merge(read("supplier"), left_on=["l_suppkey", "c_nationkey"], right_on=["s_suppkey", "s_nationkey"])
    )
    sales["revenue"] = net_price(sales)
    return sales.groupby("n_name").revenue.sum().reset_index().sort_values("revenue", ascending=False)


def q06(read: Reader) -> Any:
    items = read("lineitem")
    shipped = within(items.l_shipdate, "1994-01-01", "1995-01-01")
    items = items[shipped & items.l_discount.between(0.05, 0.07) & (items.l_quantity < 24)]
    return (items.l_extendedprice * items.l_discount).sum()


def q07(read: Reader) -> dd.DataFrame:
    nation, items = read("nation"), read("lineitem")
    nation = nation[nation.n_name.isin(["FRANCE", "GERMANY"])]
    suppliers = read("supplier").merge(nation, left_on="s_nationkey", right_on="n_nationkey")
    customers = read("customer").merge(nation, left_on="c_nationkey", right_on="n_nationkey")
    trade = (
        items[within(items.l_shipdate, "1995-01-01", "1997-01-01")]
        .merge(suppliers.rename(columns={"n_name": "supp_nation"}), left_on="l_suppkey", right_on="s_suppkey")
        .merge(read("orders"), left_on="l_orderkey", right_on="o_orderkey")
        .merge(customers.rename(columns={"n_name": "cust_nation"}), left_on="o_custkey", right_on="c_custkey")
    )
    trade = trade[trade.supp_nation != trade.cust_nation]
    trade = trade.assign(l_year=trade.l_shipdate.dt.year, revenue=net_price(trade))
    keys = ["supp_nation", "cust_nation", "l_year"]
    return trade.groupby(keys).revenue.sum().reset_index().sort_values(keys)


def q08(read: Reader) -> dd.DataFrame:
    part, orders = read("part"), read("orders")
    orders = orders[within(orders.o_orderdate, "1995-01-01", "1997-01-01")]
    customers = read("customer").merge(nations_in(read, "AMERICA"), left_on="c_nationkey", right_on="n_nationkey")
    sales = (
        part[part.p_type == "ECONOMY ANODIZED STEEL"]
        .merge(read("lineitem"), left_on="p_partkey", right_on="l_partkey")
        .merge(orders, left_on="l_orderkey", right_on="o_orderkey")
        .merge(customers[["c_custkey"]], left_on="o_custkey", right_on="c_custkey")
        .merge(read("supplier"), left_on="l_suppkey", right_on="s_suppkey")
        .merge(read("nation"), left_on="s_nationkey", right_on="n_nationkey")
    )
    sales = sales.assign(o_year=sales.o_orderdate.dt.year, volume=net_price(sales))
    sales["brazil"] = sales.volume.where(sales.n_name == "BRAZIL", 0)
    years = sales.groupby("o_year")[["brazil", "volume"]].sum().reset_index()
    years["mkt_share"] = years.brazil / years.volume
    return years[["o_year", "mkt_share"]].sort_values("o_year")


def q09(read: Reader) -> dd.DataFrame:
    part = read("part")
    sales = (
        part[part.p_name.str.contains("green")]
        .merge(read("partsupp"), left_on="p_partkey", right_on="ps_partkey")
        .merge(read("supplier"), left_on="ps_suppkey", right_on="s_suppkey")
        .merge(read("nation"), left_on="s_nationkey", right_on="n_nationkey")
        .merge(read("lineitem"), left_on=["ps_partkey", "ps_suppkey"], right_on=["l_partkey", "l_suppkey"])
        .merge(read("orders"), left_on="l_orderkey", right_on="o_orderkey")
        .rename(columns={"n_name": "nation"})
    )
    sales["o_year"] = sales.o_orderdate.dt.year
    sales["sum_profit"] = net_price(sales) - sales.ps_supplycost * sales.l_quantity
    keys = ["nation", "o_year"]
    return sales.groupby(keys).sum_profit.sum().reset_index().sort_values(keys, ascending=[True, False])


def q10(read: Reader) -> dd.DataFrame:
    orders, items = read("orders"), read("lineitem")
    returned = (
        orders[within(orders.o_orderdate, "1993-10-01", "1994-01-01")]
        .merge(items[items.l_returnflag == "R"], left_on="o_orderkey", right_on="l_orderkey")
        .merge(read("customer"), left_on="o_custkey", right_on="c_custkey")
        .merge(read("nation"), left_on="c_nationkey", right_on="n_nationkey")
    )
    returned["revenue"] = net_price(returned)
    details = ["c_acctbal", "n_name", "c_address", "c_phone", "c_comment"]
    lost_revenue = returned.groupby(["c_custkey", "c_name", *details]).revenue.sum().reset_index()
    return lost_revenue[["c_custkey", "c_name", "revenue", *details]].nlargest(20, "revenue")


def q11(read: Reader) -> dd.DataFrame:
    """Uses the threshold of scale factor 1 at every size."""
    stock = read("partsupp").merge(suppliers_in(read, "GERMANY"), left_on="ps_suppkey", right_on="s_suppkey")
    stock["value"] = stock.ps_supplycost * stock.ps_availqty
    parts = stock.groupby("ps_partkey")["value"].sum().reset_index()
    return parts[parts["value"] > stock["value"].sum() * 0.0001].sort_values("value", ascending=False)


def q12(read: Reader) -> dd.DataFrame:
    items = read("lineitem")
    items = items[
        items.l_shipmode.isin(["MAIL", "SHIP"])
        & (items.l_commitdate < items.l_receiptdate)
        & (items.l_shipdate < items.l_commitdate)
        & within(items.l_receiptdate, "1994-01-01", "1995-01-01")
    ].merge(read("orders"), left_on="l_orderkey", right_on="o_orderkey")
    urgent = items.o_orderpriority.isin(["1-URGENT", "2-HIGH"])
    items = items.assign(high_line_count=urgent.astype("int64"), low_line_count=(~urgent).astype("int64"))
    counts = items.groupby("l_shipmode")[["high_line_count", "low_line_count"]].sum()
    return counts.reset_index().sort_values("l_shipmode")


def q13(read: Reader) -> dd.DataFrame:
    orders = read("orders")
    orders = orders[~orders.o_comment.str.contains("special.*requests")]
    customers = read("customer").merge(orders, how="left", left_on="c_custkey", right_on="o_custkey")
    counts = customers.groupby("c_custkey").o_orderkey.count().to_frame("c_count")
    histogram = counts.groupby("c_count").size().to_frame("custdist").reset_index()
    return histogram.sort_values(["custdist", "c_count"], ascending=False)


def q14(read: Reader) -> Any:
    items = read("lineitem")
    items = items[within(items.l_shipdate, "1995-09-01", "1995-10-01")]
    items = items.merge(read("part"), left_on="l_partkey", right_on="p_partkey")
    revenue = net_price(items)
    return 100 * revenue.where(items.p_type.str.startswith("PROMO"), 0).sum() / revenue.sum()


def q15(read: Reader) -> dd.DataFrame:
    items = read("lineitem")
    items = items[within(items.l_shipdate, "1996-01-01", "1996-04-01")]
    totals = items.assign(total_revenue=net_price(items)).groupby("l_suppkey").total_revenue.sum().reset_index()
    top = totals[totals.total_revenue == totals.total_revenue.max()]
    top = read("supplier").merge(top, left_on="s_suppkey", right_on="l_suppkey")
    return top[["s_suppkey", "s_name", "s_address", "s_phone", "total_revenue"]].sort_values("s_suppkey")


def q16(read: Reader) -> dd.DataFrame:
    part, supplier = read("part"), read("supplier")
    part = part[
        (part.p_brand != "Brand#45")
        & ~part.p_type.str.startswith("MEDIUM POLISHED")
        & part.p_size.isin([49, 14, 23, 45, 19, 3, 36, 9])
    ]
    supplier = supplier[~supplier.s_comment.str.contains("Customer.*Complaints")]
    offers = read("partsupp").merge(part, left_on="ps_partkey", right_on="p_partkey")
    offers = offers.merge(supplier, left_on="ps_suppkey", right_on="s_suppkey")
    keys = ["p_brand", "p_type", "p_size"]
    counts = offers.groupby(keys).ps_suppkey.nunique().to_frame("supplier_cnt").reset_index()
    return counts.sort_values(["supplier_cnt", *keys], ascending=[False, True, True, True])


def q17(read: Reader) -> Any:
    part = read("part")
    part = part[(part.p_brand == "Brand#23") & (part.p_container == "MED BOX")]
    items = read("lineitem").merge(part, left_on="l_partkey", right_on="p_partkey")
    averages = items.groupby("p_partkey").l_quantity.mean().to_frame("avg_quantity").reset_index()
    items = items.merge(averages, on="p_partkey")
    return items[items.l_quantity < 0.2 * items.avg_quantity].l_extendedprice.sum() / 7


def q18(read: Reader) -> dd.DataFrame:
    quantities = read("lineitem").groupby("l_orderkey").l_quantity.sum().reset_index()
    large = read("orders").merge(quantities[quantities.l_quantity > 300], left_on="o_orderkey", right_on="l_orderkey")
    large = large.merge(read("customer"), left_on="o_custkey", right_on="c_custkey")
    large = large[["c_name", "c_custkey", "o_orderkey", "o_orderdate", "o_totalprice", "l_quantity"]]
    return large.sort_values(["o_totalprice", "o_orderdate"], ascending=[False, True]).head(100, compute=False)


def q19(read: Reader) -> Any:
    items = read("lineitem")
    items = items[items.l_shipmode.isin(["AIR", "AIR REG"]) & (items.l_shipinstruct == "DELIVER IN PERSON")]
    items = items.merge(read("part"), left_on="l_partkey", right_on="p_partkey")

    def matches(brand: str, containers: list[str], quantity_min: int, size_max: int) -> dd.Series:
        return (
            (items.p_brand == brand)
            & items.p_container.isin(containers)
            & items.l_quantity.between(quantity_min, quantity_min + 10)
            & items.p_size.between(1, size_max)
        )

    small = matches("Brand#12", ["SM CASE", "SM BOX", "SM PACK", "SM PKG"], 1, 5)
    medium = matches("Brand#23", ["MED BAG", "MED BOX", "MED PKG", "MED PACK"], 10, 10)
    large = matches("Brand#34", ["LG CASE", "LG BOX", "LG PACK", "LG PKG"], 20, 15)
    return net_price(items[small | medium | large]).sum()


def q20(read: Reader) -> dd.DataFrame:
    part, items = read("part"), read("lineitem")
    items = items[within(items.l_shipdate, "1994-01-01", "1995-01-01")]
    shipped = items.groupby(["l_partkey", "l_suppkey"]).l_quantity.sum().reset_index()
    stock = read("partsupp").merge(
        part[part.p_name.str.startswith("forest")], left_on="ps_partkey", right_on="p_partkey"
    )
    stock = stock.merge(shipped, left_on=["ps_partkey", "ps_suppkey"], right_on=["l_partkey", "l_suppkey"])
    excess = stock[stock.ps_availqty > 0.5 * stock.l_quantity][["ps_suppkey"]].drop_duplicates()
    suppliers = suppliers_in(read, "CANADA").merge(excess, left_on="s_suppkey", right_on="ps_suppkey")
    return suppliers[["s_name", "s_address"]].sort_values("s_name")


def q21(read: Reader) -> dd.DataFrame:
    orders, items = read("orders"), read("lineitem")
    items = items.merge(orders[orders.o_orderstatus == "F"], left_on="l_orderkey", right_on="o_orderkey")
    late = items[items.l_receiptdate > items.l_commitdate]
    supplier_counts = items.groupby("l_orderkey").l_suppkey.nunique().to_frame("suppliers").reset_index()
    late_counts = late.groupby("l_orderkey").l_suppkey.nunique().to_frame("late_suppliers").reset_index()
    waits = (
        late.merge(suppliers_in(read, "SAUDI ARABIA"), left_on="l_suppkey", right_on="s_suppkey")
        .merge(supplier_counts[supplier_counts.suppliers > 1], on="l_orderkey")
        .merge(late_counts[late_counts.late_suppliers == 1], on="l_orderkey")
    )
    counts = waits.groupby("s_name").size().to_frame("numwait").reset_index()
    return counts.sort_values(["numwait", "s_name"], ascending=[False, True]).head(100, compute=False)


def q22(read: Reader) -> dd.DataFrame:
    customer = read("customer")
    customer["cntrycode"] = customer.c_phone.str[:2]
    customer = customer[customer.cntrycode.isin(["13", "31", "23", "29", "30", "18", "17"])]
    rich = customer[customer.c_acctbal > customer[customer.c_acctbal > 0].c_acctbal.mean()]
    rich = rich.merge(read("orders"), how="left", left_on="c_custkey", right_on="o_custkey")
    idle = rich[rich.o_orderkey.isna()]
    totals = idle.groupby("cntrycode").agg(numcust=("c_custkey", "count"), totacctbal=("c_acctbal", "sum"))
    return totals.reset_index().sort_values("cntrycode")


QUERIES: dict[str, Callable[[Reader], Any]] = {f"q{n:02}": globals()[f"q{n:02}"] for n in range(1, 23)}
